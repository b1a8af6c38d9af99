// Runs the steps of README.md, each part as a process of its own, and checks which cluster responds.
import { join } from 'node:path'
import { cli, end, isthmus, stay, tell, until } from '../story.js'

const clusters = { east: 291, west: 292, north: 293 }
const at = name => ({ ISTHMUS_HTTP_ADDR: `127.0.0.1:${clusters[name]}00` })
const startApp = name => stay(`api in ${name}`, ['app.js', name, `${clusters[name]}80`])

/** An open connection would keep the sidecar from ending. */
const get = async url => (await fetch(url, { headers: { connection: 'close' } })).text()

/** Waits until ten calls in a row are served by the cluster. */
async function servedBy(name) {
  await until(`${name} serves the calls`, async () => {
    for (let i = 0; i < 10; i += 1) if ((await get('http://127.0.0.1:29191/')) !== `${name} 200\n`) return false
    return true
  })
}

async function startCluster(name, data) {
  const app = startApp(name)
  const agent = stay(`agent ${name}`, [cli, 'agent', '--config-file', `${name}/agent.hcl`, '--data-dir', join(data, name)])
  await agent.says('isthmus agent is running')
  for (const file of [`${name}/group.hcl`, 'http.hcl', 'exports.hcl', 'intentions.hcl']) await isthmus(at(name), 'config', 'write', file)
  await isthmus(at(name), 'services', 'register', `${name}/api.hcl`)
  stay(`gateway ${name}`, [cli, 'gateway', '--address', `127.0.0.1:${clusters[name]}43`], at(name))
  stay(`sidecar ${name}`, [cli, 'sidecar', '--for', 'api'], at(name))
  return app
}

async function peer(acceptor, dialer) {
  const token = await isthmus(at(acceptor), 'peering', 'generate-token', '--name', dialer)
  await isthmus(at(dialer), 'peering', 'establish', '--name', acceptor, '--peering-token', token)
}

await tell(import.meta.dirname, async data => {
  const [localApp] = await Promise.all(Object.keys(clusters).map(name => startCluster(name, data)))
  await Promise.all([peer('east', 'west'), peer('east', 'north')])
  await isthmus(at('east'), 'services', 'register', 'east/web.hcl')
  stay('sidecar web', [cli, 'sidecar', '--for', 'web'], at('east'))
  await servedBy('east')
  console.log('1. web calls api by its plain name, and east responds')

  await end(localApp)
  await servedBy('west')
  console.log('2. api has stopped in east, and west responds')

  await get('http://127.0.0.1:29280/break')
  await servedBy('north')
  console.log('3. west answers 503, and north responds')

  await get('http://127.0.0.1:29280/repair')
  await servedBy('west')
  startApp('east')
  await servedBy('east')
  console.log('4. the calls have returned to west, and then to east')
})
