// Files of a client agent and a server are lost, and the operator follows the manual.
import { existsSync, rmSync, writeFileSync } from 'node:fs'
import t from 'tap'
import { startCaMesh } from '../support/scenes/ca-mesh.ts'

t.setTimeout(600_000)

const mesh = await startCaMesh(t)
const { isthmus, running, file, eventually } = mesh
const isAlive = async () => /^host .* alive/m.test((await isthmus('members')).output)

t.test('a host that lost its store is heard again, although its clock was ahead before', async t => {
  const restart = async (service: string, options: string) => {
    await running.host.stop('SIGKILL')
    rmSync(file('host-data/node'), { recursive: true })
    process.env['NODE_OPTIONS'] = options
    mesh.launch('host')
    delete process.env['NODE_OPTIONS']
    const register = `services register --name ${service} --http-addr 127.0.0.1:${mesh.hostPort} --token-file ${file('data/management-token')}`
    await eventually(`${service} is registered`, async () => (await isthmus(register)).code === 0)
    await eventually(`${service} is in the catalog`, async () => (await isthmus('catalog services')).output.includes(service))
  }
  await restart('before', `--require ${file('ahead.cjs', 'const now = Date.now; Date.now = () => now() + 25 * 60_000')}`)
  await restart('after', '')
  t.notMatch((await isthmus('catalog services')).output, 'before', 'what it ran before is gone')
})

t.test('a running host writes its deleted identity again', async t => {
  rmSync(file('host-data/client/identity.json'))
  await mesh.restart('server')
  await eventually('the file is back', async () => existsSync(file('host-data/client/identity.json')))
  await mesh.restart('host')
  await mesh.works()
  t.ok(await isAlive())
})

t.test('a restore in place of a damaged store names the shares that return', async t => {
  await isthmus(`snapshot save ${file('backup.tgz')}`)
  await isthmus('unshare api --with web@east')
  await running.server.stop()
  writeFileSync(file('data/store/data.mdb'), '')
  const restore = `agent --config-file ${file('agent.json')} --config-file ${file('more.hcl')} --restore-snapshot ${file('backup.tgz')}`
  t.match(await isthmus(restore), {
    code: 0,
    output: /Open again: web@east may call api .* To end it: isthmus unshare api --with web@east/,
  })
})
