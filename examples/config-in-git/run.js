// Runs the steps of README.md on a copy of the repository, and checks the output of the CI script and the calls from west to east.
import assert from 'node:assert/strict'
import { execFile } from 'node:child_process'
import { cpSync, mkdirSync, rmSync, writeFileSync } from 'node:fs'
import { createServer } from 'node:http'
import { join } from 'node:path'
import { cli, isthmus, stay, tell, until } from '../story.js'

const clusters = { east: 294, west: 295, north: 296 }
const at = name => ({ ISTHMUS_HTTP_ADDR: `127.0.0.1:${clusters[name]}00` })

/** An open connection would keep the sidecar from ending. */
const callApi = async () => (await fetch('http://127.0.0.1:29591/', { headers: { connection: 'close' } })).ok

async function startCluster(name, data) {
  const agent = stay(`agent ${name}`, [cli, 'agent', '--config-file', `agents/${name}.hcl`, '--data-dir', join(data, name)])
  await agent.says('isthmus agent is running')
  stay(`gateway ${name}`, [cli, 'gateway', '--address', `127.0.0.1:${clusters[name]}43`], at(name))
}

async function peer(acceptor, dialer) {
  const token = await isthmus(at(acceptor), 'peering', 'generate-token', '--name', dialer)
  await isthmus(at(dialer), 'peering', 'establish', '--name', acceptor, '--peering-token', token)
}

/** Copies the repository to `data`, and returns a function that runs its CI script there. */
function checkOut(data) {
  cpSync('mesh', join(data, 'mesh'), { recursive: true })
  mkdirSync(join(data, 'bin'))
  writeFileSync(join(data, 'bin', 'isthmus'), `#!/bin/sh\nexec '${process.execPath}' '${cli}' "$@"\n`, { mode: 0o755 })
  const options = { cwd: data, env: { ...process.env, PATH: `${join(data, 'bin')}:${process.env.PATH}` } }
  return async (job, expectedCode = 0) => {
    const { code, output } = await new Promise(resolve => {
      execFile('sh', [join(import.meta.dirname, 'ci.sh'), job], options, (error, stdout, stderr) =>
        resolve({ code: error?.code ?? 0, output: stdout + stderr }),
      )
    })
    assert.equal(code, expectedCode, `ci.sh ${job} exited with ${code}:\n${output}`)
    return output
  }
}

await tell(import.meta.dirname, async data => {
  const ci = checkOut(data)
  createServer((_, response) => response.end('api in east\n')).listen(29480, '127.0.0.1')
  await Promise.all([ci('validate'), ...Object.keys(clusters).map(name => startCluster(name, data))])
  await peer('east', 'west')
  await peer('east', 'north')
  await peer('west', 'north')
  await ci('deploy')
  stay('sidecar api', [cli, 'sidecar', '--for', 'api'], at('east'))
  stay('sidecar web', [cli, 'sidecar', '--for', 'web'], at('west'))
  await until('web in west reaches api in east', callApi)
  await until('north passes its check', () => isthmus(at('north'), 'check'))
  console.log('1. three clusters have the same files, and api runs only in east')

  await isthmus(at('east'), 'intention', 'create', 'debug', 'api')
  assert.match(await ci('drift', 2), /Calls would be refused: debug /)
  console.log('2. the drift job finds an intention that was added by hand')

  rmSync(join(data, 'mesh', 'west'), { recursive: true })
  assert.match(await ci('deploy'), /Config entry deleted: service-router\/api/)
  console.log('3. the next run removes that intention, and deletes the router whose file is gone')

  await isthmus(at('east'), 'unshare', 'api', '--with', 'web@west')
  assert.match(await ci('deploy'), /web@west was revoked, and stays closed/)
  assert.equal(await callApi().catch(() => false), false, 'the revoked call passes')
  await ci('drift')
  console.log('4. an emergency unshare outlasts the next run')

  await isthmus(at('east'), 'unshare', 'api', '--with', 'web@west', '--lift')
  await ci('deploy')
  await until('web in west reaches api again', callApi)
  console.log('5. after the revocation is lifted, the files apply again')
})
