// A leaked enrolment file or join token in a secure cluster: the revocation names what it has admitted, and one command evicts that.
import { once } from 'node:events'
import { readFileSync, writeFileSync } from 'node:fs'
import { createServer } from 'node:http'
import { connect, type AddressInfo } from 'node:net'
import { join } from 'node:path'
import t from 'tap'
import { advised } from '../../support/scenes/advised.ts'
import { onlyDeep } from '../../support/deep.ts'
import { freePorts } from '../../support/free-ports.ts'
import { call, cliPath, ClusterProcess, runWords, start, until } from '../../support/processes.ts'
import { temporaryDirectory } from '../../support/temporary-directory.ts'
import { registerWeb } from '../../support/scenes/two-clusters.ts'

t.setTimeout(600_000)

const directory = temporaryDirectory('evict')
const [https, grpc_tls, server, upstream, strayUpstream, hostPort, gateway, fromPeer, eastGateway] = await freePorts(9)
const file = (name: string, text?: string) => (text !== undefined && writeFileSync(join(directory, name), text), join(directory, name))

const envOf = (host: string) => ({ HOME: file(host), ...(host === 'server' && { ISTHMUS_HTTP_ADDR: `https://127.0.0.1:${https}` }) })

function begin(host: string, words: string) {
  const running = start(process.execPath, [cliPath, ...words.split(' ')], envOf(host))
  t.teardown(() => running.stop('SIGKILL'))
  return running
}

const isthmus = (words: string) => runWords(words, envOf('server'))

async function sidecar(host: string, words: string) {
  const running = begin(host, `sidecar ${words}`)
  await until(`${host} runs`, async () => running.log().includes('is running'))
  return running
}

async function joinToken(flags: string) {
  const text = /^eyJ.*/m.exec((await isthmus(`join-token create ${flags}`)).output)![0]
  const id: string = JSON.parse(atob(text)).JoinSecret.split('.')[0]
  return { id, path: file(id, text) }
}

async function app(name: string): Promise<number> {
  const listener = createServer((_, response) => response.end(name)).listen(0, '127.0.0.1')
  t.teardown(() => listener.close().closeAllConnections())
  await once(listener, 'listening')
  return (listener.address() as AddressInfo).port
}

const answerAt = async (port = upstream!) => (await call(port, '/', { timeoutMs: 5000 }).catch(() => undefined))?.text
const answers = async (port?: number) => new Set(await Promise.all(Array.from({ length: 12 }, () => answerAt(port))))

const config = { secure: true, bind_addr: '127.0.0.1', data_dir: file('data'), ports: { https, grpc_tls, server, dns: -1 } }
begin('server', `agent --config-file ${file('agent.json', JSON.stringify(config))}`)
await until('the agent runs', async () => (await isthmus('members')).code === 0)
await sidecar('server', `--as api --node api--own --port ${await app('own')} --protocol http`)
await sidecar('server', `--as db --node db--own --port ${await app('db')}`)
await sidecar('server', `--as web --node web--own --port 9 --upstream api:${upstream}`)
await isthmus('intention create web api')
await isthmus('intention create api db')
begin('server', `gateway --address 127.0.0.1:${gateway}`)
const east = await ClusterProcess.startInsecure('east')
t.teardown(() => east.stop())
const PeeringToken = /^eyJ.*/m.exec((await isthmus('peering generate-token --name east')).output)![0]
await east.api('POST', '/v1/peering/establish', { PeerName: 'west', PeeringToken })
await isthmus('share api --with web@east')
await registerWeb(east, [{ DestinationName: 'api', DestinationPeer: 'west', LocalBindPort: fromPeer }])
await east.proxy('web', 'sidecar', '--for', 'web')

t.test('a stray workload is named, and evicted with its token', async t => {
  const leaked = await joinToken('--service api --uses 5')
  const words = `--join ${leaked.path} --as api --node api--stray --port ${await app('stray')} --upstream db:${strayUpstream}`
  const stray = await sidecar('stray', words)
  await until('it gets calls', async () => (await answers()).has('stray'))
  await until('also from the peer', async () => (await answers(fromPeer)).has('stray'))
  await until('it makes calls', async () => (await answerAt(strayUpstream)) === 'db')

  const { output } = await isthmus(`join-token revoke ${leaked.id}`)
  t.match(output, 'Still open: the join token was used once')
  t.match(output, /a workload enrolled as api from 127\.0\.0\.1 at 20.*, and runs on api--stray/, 'by whom')
  const command = /To remove all that it admitted: isthmus (.*)/.exec(output)![1]!
  const planned = await isthmus(`${command} --dry-run`)
  t.match(planned, { code: 0, output: /- token .* \(service api\)\n- node api--stray\nDry run/ })
  const edited = await isthmus(`acl token update --accessor-id ${/- token (\S+)/.exec(planned.output)![1]} --description suspect`)
  t.equal(edited.code, 0, 'the description is edited before the eviction')

  const evicted = await isthmus(command)
  t.equal(evicted.code, 0)
  t.strictSame(await answers(), new Set(['own']), 'the next calls reach only the other instance')
  t.notOk((await answers(fromPeer)).has('stray'), "the gateway has closed the peer's connections to it")
  t.equal(await answerAt(strayUpstream), undefined, 'its certificate is refused in its own cluster')

  await stray.stop('SIGKILL')
  const again = begin('stray', `sidecar ${words}`)
  await until('it is refused', async () => /ACL not found|refused/.test(again.log()))
  t.notMatch((await isthmus('catalog nodes')).output, 'api--stray', 'it cannot register again')
})

t.test('a peer refuses an evicted workload, or is named', async t => {
  await east.api('PUT', '/v1/agent/service/register', { Name: 'stock', Port: await app('stock'), Connect: { SidecarService: {} } })
  await Promise.all([
    east.proxy('gateway', 'gateway', '--address', `127.0.0.1:${eastGateway}`),
    east.proxy('stock', 'sidecar', '--for', 'stock'),
  ])
  await east.cli('share', 'stock', '--with', 'till@west')
  const till = async (host: string) => {
    const [port] = await freePorts(1)
    const { path } = await joinToken('--service till')
    await sidecar(host, `--join ${path} --as till --node till--${host} --port 9 --upstream stock@east:${port}`)
    await until(`${host} calls the peer`, async () => (await answerAt(port)) === 'stock')
    return port!
  }
  const [a, b, c] = [await till('a'), await till('b'), await till('c')]
  const isProblem = async (node: string) => (await isthmus('check')).output.includes(`"evict ${node}" do not hold at east`)

  await t.test('a connected peer has refused it when the command succeeds', async t => {
    const open = connect(a, '127.0.0.1').on('error', () => {})
    open.write('GET / HTTP/1.1\r\nhost: stock\r\n\r\nGET / HTTP/1.1\r\n')
    await once(open, 'data')
    t.match(await isthmus('evict till--a'), { code: 0 })
    t.equal(await answerAt(a), undefined, 'its next call fails')
    await until('its open connection is closed', async () => open.closed)
    t.equal(await answerAt(b), 'stock', 'another instance of its service still calls')
  })

  await t.test('a peer whose sidecar does not confirm is a problem until it does', async t => {
    const { child } = east.proxies.get('stock')!
    child.kill('SIGSTOP')
    const evicted = await isthmus('evict till--b')
    const wasProblem = await isProblem('till--b')
    child.kill('SIGCONT')
    t.match(evicted, { code: 1, output: /Not confirmed: the peer east has / })
    t.equal(wasProblem, true, 'check reports the peer')
    await until('the problem has ended', async () => !(await isProblem('till--b')))
    t.equal(await answerAt(b), undefined, 'the peer then refuses the workload')
  })

  await t.test('a disconnected peer refuses it once it is back', async t => {
    await east.killAgent()
    const { code, output } = await isthmus('evict till--c')
    t.equal(code, 1, 'the command fails')
    const validUntil = Date.parse(
      /the peer east is not connected, so it may accept the revoked certificates until (\S+)\./.exec(output)![1]!,
    )
    t.equal(Math.round((validUntil - Date.now()) / 3_600_000), 72, 'it names the peer, and the lifetime of a leaf')
    await east.restartAgent()
    await until('the problem has ended', async () => !(await isProblem('till--c')))
    t.equal(await answerAt(c), undefined, 'the peer refuses the workload')
  })
})

t.test('the deletion of a token names the proxy that keeps serving', async t => {
  const { AccessorID, SecretID } = JSON.parse((await isthmus('acl token create --service-identity jobs --format json')).output)
  await Promise.all(['a', 'b'].map(host => sidecar('server', `--token ${SecretID} --as jobs --node jobs--${host} --port ${https}`)))
  t.match(await isthmus('evict jobs--a'), { code: 1, output: `is also used on jobs--b` }, 'evict does not break the other user of a token')
  const { output } = await isthmus(`acl token delete --accessor-id ${AccessorID}`)
  t.match(output, /Still open: the proxy on jobs--a uses the token .* isthmus evict .*jobs--a/)
  t.match(output, /may have a certificate of jobs\. It stays valid/)
  t.match(await isthmus(`evict ${AccessorID}`), { code: 0, output: /- node jobs--a\n- node jobs--b/ })
})

t.test('evict fails while the workload has a way back', async t => {
  await isthmus('acl policy create --name wide --rules service_prefix""{policy="write"}')
  const { AccessorID, SecretID } = JSON.parse((await isthmus('acl token create --policy-name wide --format json')).output)
  await sidecar('server', `--token ${SecretID} --as cron --node cron--a --port ${https}`)
  const evicted = await isthmus('evict cron--a')
  t.match(evicted, { code: 1, output: `can register again with it` }, 'a token with policies')
  t.match(await isthmus(advised(evicted.output, /can register again/)), { code: 0, output: `- token ${AccessorID}` })
  t.match(await isthmus('evict nobody'), { code: 1, output: /nobody is no node/ })
})

t.test('evict fails while the enrolment file has uses left', async t => {
  const { id, path } = await joinToken('--service news --uses 5')
  for (const host of ['a', 'b']) await sidecar(`news-${host}`, `--join ${path} --as news --node news--${host} --port ${https}`)
  const hasWayBack = { code: 1, output: `can join again with the join token ${id}` }
  t.match(await isthmus('evict news--a'), hasWayBack, 'with its token')
  const accessor = readFileSync(file(`news-b/.isthmus/enrolled-${id}/accessor`), 'utf8').trim()
  await isthmus(`acl token delete --accessor-id ${accessor}`)
  t.match(await isthmus(`evict ${accessor}`), hasWayBack, 'after its token was deleted')
})

t.test('a host that joined with a leaked token is named, and evicted', async t => {
  const leaked = await joinToken('--uses 5')
  const words = `agent --bind 127.0.0.1 --node stray --data-dir ${file('stray-data')} --join @${leaked.path} --http-port ${hostPort} --dns-port -1`
  const stray = begin('stray-host', words)
  await until('it has joined', async () => stray.log().includes('is running'))
  t.match((await isthmus('force-leave stray')).output, 'the node stray is connected, so it has not left')
  t.match(
    (await isthmus(`join-token revoke ${readFileSync(leaked.path, 'utf8')}`)).output,
    /the node stray \(127\.0\.0\.1\) joined with it at 20/,
  )
  t.match(await isthmus('evict stray'), { code: 0, output: /- node stray/ })
  t.notMatch((await isthmus('members')).output, 'stray')
  t.notMatch((await isthmus('acl token list')).output, 'stray', 'the token of its agent is gone')
})

t.test('evict names a token that the workload has from an earlier enrolment', async t => {
  const enrol = async () => sidecar('twice', `--join ${(await joinToken('--service mail')).path} --as mail --node mail--a --port ${https}`)
  await (await enrol()).stop()
  await enrol()
  const { output } = await isthmus('evict mail--a')
  const accessor = /the token (\S+) was enrolled for mail too.* To end it: isthmus evict \1/.exec(output)?.[1]
  t.match(await isthmus(`evict ${accessor}`), { code: 0, output: `- token ${accessor}` }, 'the advised command deletes it')
})

t.test('evict names the join token with which a host can return', { skip: onlyDeep }, async t => {
  const { id, path } = await joinToken('--uses 5')
  const [port] = await freePorts(1)
  const host = begin(
    'back',
    `agent --bind 127.0.0.1 --node back --data-dir ${file('back-data')} --join @${path} --http-port ${port} --dns-port -1`,
  )
  await until('it has joined', async () => /back .* alive/.test((await isthmus('members')).output))
  await host.stop('SIGKILL')
  t.match(await isthmus(advised((await isthmus('evict back')).output, /can join again/)), { code: 0 })
  t.notMatch((await isthmus('join-token list')).output, id, 'the join token is gone')
})
