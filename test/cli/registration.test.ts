// What `--service FILE` takes and refuses, before anything is registered, and how the checks of a node without an agent are run.
import { createServer } from 'node:http'
import type { AddressInfo } from 'node:net'
import { Readable } from 'node:stream'
import t from 'tap'
import { NodeChecks } from '../../src/registration/node-checks.ts'
import { NodeRegistration, proxyNodeVariable } from '../../src/registration/node-registration.ts'
import { addressTowards } from '../../src/registration/way-to-server.ts'
import { expandService, readService, reserveSidecarPort } from '../../src/registration/service-file.ts'
import { silentLogger } from '../../src/lib/log.ts'
import { needsNoRouteTo } from '../support/needs.ts'
import { until } from '../support/until.ts'
import { isthmus } from './harness.ts'

const context = { env: {}, stdin: Readable.from([]), stdout: { write() {} }, stderr: { write() {} } }
/** Nothing may be asked there. */
const nowhere = ['--http-addr', 'http://127.0.0.1:1']

t.test('a file that cannot be run is refused with the reason', async t => {
  const dir = t.testdir({
    'two.hcl': 'services { name = "a" }\nservices { name = "b" }',
    'gateway.hcl': 'service { kind = "mesh-gateway" name = "gw" port = 1 }',
    'web.hcl': 'service { name = "web" port = 1 }',
    'typo.hcl': 'service { name = "web" prt = 1 }',
    'ttl.hcl': 'service { name = "web" port = 1 check { id = "beat" ttl = "10s" } }',
    'alias.hcl': 'service { name = "web" port = 1 check { alias_node = "n1" } }',
  })
  for (const [command, file, reason] of [
    ['sidecar', 'two.hcl', /defines 2 services/],
    ['sidecar', 'gateway.hcl', /gw is a mesh gateway; run it with isthmus gateway/],
    ['gateway', 'web.hcl', /web is no mesh gateway; run its sidecar/],
    ['sidecar', 'typo.hcl', /unknown key "prt"/],
    ['sidecar', 'ttl.hcl', /check "beat" needs TTL updates from the app; .*--admin/],
    ['sidecar', 'alias.hcl', /needs an agent; leave alias_node out/],
  ] as const) {
    const { code, stderr } = await isthmus([command, '--service', `${dir}/${file}`, ...nowhere])
    t.match({ code, stderr }, { code: 1, stderr: reason }, file)
  }
  t.match(await isthmus(['run', '--service', `${dir}/web.hcl`]), { code: 1, stderr: /isthmus run --service FILE -- PROGRAM/ })
  t.match(await isthmus(['sidecar', '--for', 'web', '--node', 'n', ...nowhere]), { code: 1, stderr: /need --service FILE/ })
})

t.test('a node has the address of its host on the way to the server; without a route, the command says so', async t => {
  t.equal(await addressTowards({ url: 'http://127.0.0.1:8500' }), '127.0.0.1')
  // The system refuses to connect to a broadcast address, as it does to one without a route.
  await t.test('without a route', { skip: await needsNoRouteTo('127.255.255.255') }, async t => {
    await t.rejects(addressTowards({ url: 'http://127.255.255.255:8500' }), { code: 'unavailable', message: /no route.*--address/ })
  })
})

t.test('a service has a sidecar and a check, unless its file says something else', async t => {
  const dir = t.testdir({ 'api.json': '{"service": {"name": "api", "port": 9090}}' })
  const definition = await readService(`${dir}/api.json`, context, 'files')
  const place = { address: '10.0.0.7', port: 21_000 }
  const [app, sidecar] = expandService(definition, { ...place, listensAt: undefined })
  t.match(app, { service: { id: 'api', port: 9090 }, checks: [{ name: 'App Listening', tcp: '127.0.0.1:9090' }] })
  t.match(sidecar, {
    service: {
      id: 'api-sidecar-proxy',
      kind: 'connect-proxy',
      port: 21_000,
      proxy: { destinationServiceId: 'api', localServicePort: 9090 },
    },
    checks: [{ tcp: '10.0.0.7:21000' }, { aliasService: 'api' }],
  })
  const [, behind] = expandService(definition, { ...place, listensAt: '0.0.0.0' })
  t.match(behind, { service: { proxy: { config: { bind_address: '0.0.0.0' } } }, checks: [{ tcp: '127.0.0.1:21000' }, Object] })
})

t.test('sidecars that start at the same time get different ports', async t => {
  const ports = await Promise.all([1, 2, 3].map(() => reserveSidecarPort('127.0.0.1')))
  t.equal(new Set(ports.map(({ port }) => port)).size, 3)
  for (const each of ports) {
    each.release()
    each.release()
  }
})

t.test('checks report a change of status at once, and a new output alone later', async t => {
  let answer = { status: 200, body: 'a' }
  const app = createServer((_, response) => response.writeHead(answer.status).end(answer.body))
  await new Promise<void>(resolve => app.listen(0, '127.0.0.1', resolve))
  t.teardown(() => app.close())
  const dir = t.testdir({
    'api.json': JSON.stringify({
      service: {
        name: 'api',
        checks: [
          { id: 'http', http: `http://127.0.0.1:${(app.address() as AddressInfo).port}/`, interval: '1s' },
          { id: 'beat', ttl: '2s' },
        ],
      },
    }),
  })
  const services = expandService(await readService(`${dir}/api.json`, context, 'files'), {
    address: '127.0.0.1',
    listensAt: undefined,
    port: 1,
  })
  let changes = 0
  const checks = new NodeChecks(services, { logger: silentLogger(), onChange: () => (changes += 1) })
  t.teardown(() => checks.close())
  const state = () => Object.fromEntries(checks.all.filter(({ serviceId }) => serviceId === 'api').map(each => [each.checkId, each.status]))
  const alias = () => checks.all.find(({ name }) => name.includes('Aliasing'))?.status
  checks.start()
  t.same(state(), { http: 'critical', beat: 'critical' }, 'the checks start as critical')
  t.same(alias(), 'critical', 'the alias check starts as critical')
  checks.report('beat', 'passing', 'fine')
  const haveRun = () => checks.all.every(({ output }) => output !== '')
  await until('both pass', async () => haveRun() && alias() === 'passing', undefined, 10)
  const before = changes
  answer = { status: 200, body: 'b' }
  await until('the report expires', async () => state()['beat'] === 'critical', undefined, 10)
  t.same([changes - before, alias()], [1, 'critical'], 'only the status counts')
  t.throws(() => checks.report('http', 'passing', ''), /does not have associated TTL/)
  t.throws(() => checks.report('none', 'passing', ''), /Unknown check ID "none"; TTL checks here: beat/)
})

t.end()

t.test('a node follows an address that its host has lost before the registration is opened', async t => {
  // With only a TTL check, nothing dials these addresses.
  const dir = t.testdir({ 'api.hcl': 'service { name = "api" port = 1 connect { sidecar_service { check { name = "up" ttl = "1h" } } } }' })
  const registration = new NodeRegistration({
    definition: await readService(`${dir}/api.hcl`, context, 'files'),
    server: { url: 'http://127.0.0.1:1' },
    node: undefined,
    address: undefined,
    addressOfAgent: async () => '192.0.2.21',
  })
  process.env[proxyNodeVariable] = JSON.stringify({ id: 'id', name: 'api--vm', address: '192.0.2.11', port: 1 })
  t.teardown(async () => {
    await registration.handedOver()
    Reflect.deleteProperty(process.env, proxyNodeVariable)
  })
  await registration.takeOver(silentLogger())
  await t.resolves(
    until('it has moved', async () => process.env[proxyNodeVariable]!.includes('192.0.2.21')),
    'to the new address',
  )
})
