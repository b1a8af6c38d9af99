// Workloads and gateways of a secure cluster start with an enrolment file alone.
import { mkdirSync, readdirSync, readFileSync, rmSync, statSync, writeFileSync } from 'node:fs'
import { join } from 'node:path'
import { createServer } from 'node:tls'
import t from 'tap'
import { freePorts } from '../../support/free-ports.ts'
import { issue } from '../../support/partner-pki.ts'
import { cliPath, runWords, start, until } from '../../support/processes.ts'
import { temporaryDirectory } from '../../support/temporary-directory.ts'

const directory = temporaryDirectory('enrol')
const [https, grpc_tls, server, appPort, gatewayPort] = await freePorts(5)
const file = (name: string, text?: string) => (text !== undefined && writeFileSync(join(directory, name), text), join(directory, name))
const envOf = (host: string) => ({ HOME: file(host), ...(host === 'server' && { ISTHMUS_HTTP_ADDR: `https://127.0.0.1:${https}` }) })
function begin(host: string, words: string, ...more: string[]) {
  const running = start(process.execPath, [cliPath, ...words.split(' '), ...more], envOf(host))
  t.teardown(() => running.stop())
  return running
}
const on = (host: string, words: string, ...more: string[]) => runWords(words, envOf(host), ...more)
const config = { secure: true, bind_addr: '127.0.0.1', data_dir: file('data'), ports: { https, grpc_tls, server, dns: -1 } }
const agent = begin('server', `agent --config-file ${file('agent.json', JSON.stringify(config))}`)
await until('the agent runs', async () => (await on('server', 'members')).code === 0)
let made = 0
const enrolment = async (flags: string) =>
  file(`${made++}.enrol`, /^eyJ.*/m.exec((await on('server', `join-token create ${flags}`)).output)![0])

t.test('a file enrols one host, as its services only', async t => {
  const web = await enrolment('--service web')
  const results = await Promise.all(['a', 'b', 'c'].map(host => on(host, `run --join ${web} --as web -- true`)))
  t.strictSame(
    results.map(each => each.code === 0 || each.output.includes('was used once')),
    [true, true, true],
  )
  t.equal(results.filter(each => each.code === 0).length, 1)
  const winner = 'abc'[results.findIndex(each => each.code === 0)]!
  const state = join(file(winner), '.isthmus', readdirSync(join(file(winner), '.isthmus'))[0]!)
  t.equal(statSync(join(state, 'token')).mode & 0o777, 0o600)
  rmSync(join(state, 'accessor'))
  t.match(await on(winner, `run --join @${web} --as web -- true`), { code: 0 }, 'after a lost response')
  t.match(await on(winner, `run --join ${web} --as api -- true`), { code: 1, output: /is for web, not for api/ })
  t.match(await on('server', `run --token-file ${join(state, 'token')} --as api -- true`), { code: 1, output: /Permission denied/ })
  await on('server', `acl token delete --accessor-id ${readFileSync(join(state, 'accessor'), 'utf8').trim()}`)
  rmSync(join(state, 'accessor'))
  t.match(await on(winner, `run --join ${web} --as web -- true`), { code: 1, output: /was used once/ }, 'a deleted token does not return')
})

t.test('tokens of agents and of workloads are not interchangeable, and expire', async t => {
  const [ofAgent, ofWeb] = [await enrolment('--ttl 1h'), await enrolment('--service web')]
  t.match((await on('d', `run --join ${ofAgent} --as web -- true`)).output, /it admits an agent/)
  const [agentFields, webFields] = [ofAgent, ofWeb].map(each => JSON.parse(atob(readFileSync(each, 'utf8'))))
  const forged = (fields: object, { JoinSecret }: any) => file('forged', btoa(JSON.stringify({ ...fields, JoinSecret })))
  t.match((await on('d', `run --join ${forged(webFields, agentFields)} --as web -- true`)).output, /is for an agent/)
  const client = begin(
    'd',
    `agent --bind 127.0.0.1 --node d --data-dir ${file('d-data')} --join @${forged(agentFields, webFields)} --http-port ${appPort} --dns-port -1`,
  )
  await until('the agent is refused', async () => client.log().includes('is for a workload'))
  await client.stop()
  const short = await enrolment('--service web --ttl 1s --uses 100')
  await until('expired', async () => /expired at/.test((await on(`e${made++}`, `run --join ${short} --as web -- true`)).output))
})

t.test('--token-file reads the output of acl token create; enrolling needs acl:write', async t => {
  await on('server', 'acl policy create --name operator --rules operator="write"')
  for (const format of ['json', 'pretty']) {
    const flag = `--token-file ${file('token', (await on('server', `acl token create --policy-name operator --format ${format}`)).output)}`
    t.match(await on('server', `join-token list ${flag}`), { code: 0, output: /<service web>/ })
    t.match(await on('server', `join-token create --service web ${flag}`), { code: 1, output: /acl:write/ })
    t.match(await on('server', `share api --with web@east ${flag}`), { code: 1, output: /intention/ })
  }
  await on('server', 'peering limit --name east --rate 1/s')
  t.match((await on('server', 'config read --kind mesh --name mesh')).output, /east/)
  t.notMatch((await on('server', 'config read --kind mesh --name mesh --token=')).output, /east/, 'anonymous readers learn of no peer')
})

t.test('unshare fails if a sidecar cannot learn of it', async t => {
  const token = JSON.parse((await on('server', 'acl token create --service-identity db --format json')).output)
  const sidecar = begin('server', `sidecar --token ${token.SecretID} --node db--h --as db --port ${https}`)
  await until('it runs', async () => sidecar.log().includes('is running'))
  await on('server', 'share db --with web@east,job@east')
  await on('server', `acl token delete --accessor-id ${token.AccessorID}`)
  await until('it is refused', async () => (await on('server', 'top --format json')).output.includes('token-refused'))
  t.match(await on('server', 'unshare db --with web@east'), { code: 1, output: /has not confirmed it/ })
  t.match(await on('server', 'unshare db --peer east'), { code: 0 })
})

t.test('a workload follows its server by name, even if another has the address, and keeps its node name', async t => {
  const fields = JSON.parse(atob(readFileSync(await enrolment('--service moved'), 'utf8')))
  const ServerNames = { DNS: 'localhost', TLS: 'server.dc1.consul' }
  const moved = file('moved.enrol', btoa(JSON.stringify({ ...fields, ServerAddresses: [`127.0.0.2:${https}`], ServerNames })))
  mkdirSync(file('volume'), 0o700)
  file('volume/host-name', 'first')
  await on('m', `run --join ${moved} --as moved --cache-dir ${file('volume')} -- true`)
  const { cert, key } = issue('another server')
  const other = createServer({ cert, key }).listen(https, '127.0.0.2')
  t.teardown(() => void other.close())
  const sidecar = begin('m', `sidecar --join ${moved} --as moved --port ${https} --cache-dir ${file('volume')}`)
  await until('it runs', async () => sidecar.log().includes('is running'))
  t.match((await on('server', 'catalog nodes')).output, /^moved--first /m)
  await sidecar.stop()
})

t.test('a sidecar registers its --meta, and lends its enrolment to redirect-traffic', async t => {
  const [joining, [port]] = [`--join ${await enrolment('--service shop')}`, await freePorts(1)]
  await on('server', `config write ${file('shop.json', '{"Kind":"service-defaults","Name":"shop","Mode":"transparent"}')}`)
  const redirect = `connect redirect-traffic ${joining} --proxy-id shop-sidecar-proxy --node-name shop--1 --proxy-uid 5995 --print`
  const cache = `--cache-dir ${file('shop')}`
  t.match(await on('root', `${redirect} ${cache}`), { code: 1, output: /start it first/ }, 'it does not use up the file')
  const sidecar = begin('s', `sidecar ${joining} ${cache} --node shop--1 --as shop --port ${port} --meta version=v2 --member shop-0`)
  await until('it runs', async () => sidecar.log().includes('is running'))
  const nodesWith = async (version: string) =>
    (await on('server', 'catalog nodes --service shop --filter', `ServiceMeta.version == ${version} and ServiceMeta.member == "shop-0"`))
      .output
  t.match(await nodesWith('v2'), /^shop--1 /m, 'the instance has the metadata')
  t.notMatch(await nodesWith('v1'), 'shop--1 ', 'and no other')
  t.match(await on('root', `${redirect} ${cache}`), { code: 0, output: /redirect to :21\d+/ }, "the rules have the sidecar's port")
  await sidecar.stop()
})

t.test('a wildcard is refused as an advertised address', async t => {
  t.match(await on('server', 'sidecar --as web --port 1 --address 0.0.0.0'), { code: 1, output: /leave the flag out/ })
  t.match(await on('server', 'gateway --address 127.0.0.1:1 --wan-address 0.0.0.0:1'), { code: 1, output: /peers cannot dial/ })
})

t.test('a gateway and an app enrol, follow a new root, and restart during an outage', async t => {
  const gateway = begin('f', `gateway --join ${await enrolment('--service mesh-gateway')} --address 127.0.0.1:${gatewayPort}`)
  await until('the gateway runs', async () => gateway.log().includes('is running'))
  const words = `run --join ${await enrolment('--service api')} --as api --port ${appPort} --protocol http --`
  const startApp = async (sign: RegExp) => {
    const app = begin(
      'g',
      words,
      process.execPath,
      '-e',
      `http.createServer().listen(${appPort}, '127.0.0.1', () => console.log('listening'))`,
    )
    await until('the app runs', async () => sign.test(app.log()))
    return app
  }
  await (await startApp(/registered with/)).stop()
  t.match((await on('server', 'config read --kind service-defaults --name api')).output, /"Protocol": "http"/)
  const ca = file('ca.json', JSON.stringify({ Provider: 'consul', Config: { PrivateKeyType: 'ec', PrivateKeyBits: 384 } }))
  t.match(await on('server', `connect ca set-config --config-file ${ca}`), { code: 0 })
  const app = await startApp(/registered with/)
  const stored = join(
    file('g/.isthmus'),
    readdirSync(file('g/.isthmus')).find(each => each.startsWith('enrolled-'))!,
    'ca.pem',
  )
  await until('both roots are stored', async () => readFileSync(stored, 'utf8').match(/BEGIN/g)!.length === 2)
  await agent.stop()
  await app.stop()
  await (await startApp(/listening/)).stop()
  writeFileSync(stored, '')
  await (await startApp(/listening/)).stop()
  t.match(readFileSync(stored, 'utf8'), /BEGIN/, 'an emptied ca.pem gets the roots of the enrolment file')
  writeFileSync(join(stored, '..', 'token'), '')
  await t.resolves(startApp(/token is missing or damaged; remove \S+enrolled-/), 'an emptied token is reported')
})
