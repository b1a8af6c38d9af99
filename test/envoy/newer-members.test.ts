// Members of entries that Consul added after 1.16 have the same effect in our sidecars and in Envoys.
import { once } from 'node:events'
import { createServer } from 'node:http'
import type { AddressInfo } from 'node:net'
import { setTimeout as delay } from 'node:timers/promises'
import t, { type Test } from 'tap'
import { freePorts } from '../support/free-ports.ts'
import { call, cliPath, start, until } from '../support/processes.ts'
import { skip, startEnvoy, startHost } from './envoy.ts'

const deny = (match: object) => ({ Action: 'deny', HTTP: { Header: [match] } })
const Permissions = [
  deny({ Name: 'a', Contains: 'gu.st' }),
  deny({ Name: 'b', Exact: 'Guest', IgnoreCase: true }),
  deny({ Name: 'c', Prefix: 'Guest', IgnoreCase: true }),
  deny({ Name: 'd', Suffix: 'Guest', IgnoreCase: true }),
  deny({ Name: 'e', Contains: 'Key', IgnoreCase: true, Invert: true }),
  { Action: 'deny', HTTP: { PathPrefix: '/admin' } },
  { Action: 'allow', HTTP: { PathPrefix: '/' } },
]
const marked = { RequestHeaders: { Set: { mark: 'routed' } } }
const Routes = [
  { Match: { HTTP: { PathExact: '/One', CaseInsensitive: true } }, Destination: marked },
  { Match: { HTTP: { PathPrefix: '/Many', CaseInsensitive: true } }, Destination: marked },
  { Match: { HTTP: { PathPrefix: '/Old/', CaseInsensitive: true } }, Destination: { PrefixRewrite: '/new/' } },
  { Match: { HTTP: { PathExact: '/slow' } }, Destination: { RequestTimeout: '-1s', IdleTimeout: '-1s' } },
]

/** Without `program`, the proxies are Envoys. */
async function startPair(t: Test, program: string | undefined) {
  const host = await startHost(t, 'dc1')
  const { cluster } = host
  const app = createServer(({ url, headers }, response) => {
    void delay(url === '/slow' ? 600 : 0).then(() => response.end([url, headers['mark'] ?? headers['x_y'] ?? []].flat().join(' ')))
  })
  await once(app.listen(0, '127.0.0.1').unref(), 'listening')
  const [LocalBindPort] = (await freePorts(1)) as [number]
  const write = (entry: object) => cluster.api('PUT', '/v1/config', entry)
  await write({ Kind: 'service-defaults', Name: 'api', Protocol: 'http' })
  await write({ Kind: 'service-intentions', Name: 'api', Sources: [{ Name: 'web', Permissions }] })
  await write({ Kind: 'service-router', Name: 'api', Routes })
  const run = async (Name: string, Upstreams: object[]) => {
    const Port = (app.address() as AddressInfo).port
    await cluster.api('PUT', '/v1/agent/service/register', { Name, Port, Connect: { SidecarService: { Proxy: { Upstreams } } } })
    const env = { ISTHMUS_HTTP_ADDR: `127.0.0.1:${cluster.ports.http}`, XDG_CACHE_HOME: cluster.directory }
    const envoy = program === undefined ? await startEnvoy(t, host, `${Name}-sidecar-proxy`, { drains: true }) : undefined
    if (program) cluster.proxies.set(Name, start(process.execPath, [program, 'sidecar', '--for', Name], env))
    return envoy
  }
  const [, envoy] = await Promise.all([run('api', []), run('web', [{ DestinationName: 'api', LocalBindPort }])])
  const ask = async (path: string, headers = {}) => {
    const answer = await call(LocalBindPort, path, { headers })
    return answer.status === 200 ? answer.text : [answer.status, answer.headers['location'] ?? []].flat().join(' ')
  }
  await until('a request crosses', async () => (await ask('/')) === '/')
  return { cluster, write, ask, envoy }
}

for (const [name, program] of Object.entries({ isthmus: cliPath, Envoy: undefined })) {
  t.test(name, { skip: program === undefined && skip }, async t => {
    const { cluster, write, ask, envoy } = await startPair(t, program)
    const denied = [
      { a: 'x,gu.st,y' },
      { a: '\xff gu.st' },
      { a: ['x', 'gu.st'] },
      { b: 'gUEST' },
      { c: 'GUESTx' },
      { d: 'xguest' },
      { e: '\xe2\x84\xaaey' },
    ]
    for (const headers of denied) t.equal(await ask('/', headers), '403', JSON.stringify(headers))
    t.equal(await ask('/', { a: 'guest GU.ST', b: 'guests', c: 'xguest', d: 'guestx', e: 'my kEY!' }), '/')
    const expect = async (cases: Record<string, string>) => {
      for (const [path, wanted] of Object.entries(cases)) t.equal(await ask(path), wanted, path)
    }
    await expect({ '/oNE?q': '/oNE?q routed', '/one/': '/one/', '/MANY/x': '/MANY/x routed', '/Old/X': '/new/X', '/slow': '/slow' })
    await expect({ '/OLD/X': '/new/X' })
    await expect({ '/a/./b//%41': '/a/./b//%41' })
    if (envoy) t.match((await call(envoy.admin, '/config_dump?resource=dynamic_route_configs')).text, /"timeout": "0s"/)

    const normalize = async (RequestNormalization: object, path: string, wanted: string) => {
      await write({ Kind: 'mesh', HTTP: { Incoming: { RequestNormalization } } })
      await until(`${path} yields ${wanted}`, async () => (await ask(path)) === wanted)
    }
    await normalize({ PathWithEscapedSlashesAction: 'REJECT_REQUEST', HeadersWithUnderscoresAction: 'DROP_HEADER' }, '/a%2fb', '400')
    await expect({
      '/a/../b//%41?/../%2f': '/b//A?/../%2f',
      '/a\\b/%2e': '/a/b/',
      '/admin/../x': '/x',
      '/x/%2E%2e/admin': '403',
      '/%5C': '400',
    })
    t.equal(await ask('/', { x_y: 'z' }), '/')
    if (program) t.match((await cluster.cli('why', 'web', 'api', 'GET', '/a%2fb')).stdout, /RequestNormalization/)
    await normalize({ PathWithEscapedSlashesAction: 'UNESCAPE_AND_REDIRECT', MergeSlashes: true }, '/a%2f/b?q', '307 /a/b?q')
    t.equal(await ask('//a///b', { x_y: 'z' }), '/a/b z')
    const forwarding = { PathWithEscapedSlashesAction: 'UNESCAPE_AND_FORWARD', HeadersWithUnderscoresAction: 'REJECT_REQUEST' }
    await normalize({ ...forwarding, InsecureDisablePathNormalization: true }, '/a%2f./b', '/a/./b')
    t.equal(await ask('/x/../admin'), '403')
    t.equal(await ask('/', { x_y: 'z' }), '400')
  })
}

t.test('an Envoy enforces RateLimits; a new quota that it cannot enforce is refused, unless the write ends access', { skip }, async t => {
  const { cluster, write, ask } = await startPair(t, undefined)
  await write({ Kind: 'service-defaults', Name: 'api', Protocol: 'http', RateLimits: { InstanceLevel: { RequestsPerSecond: 0.01 } } })
  await until('limited', async () => (await ask('/')) === '429')
  t.notMatch((await cluster.cli('top')).stdout, /not enforced/)
  const refused = { code: 1, stderr: /nothing was changed.*quota in service-intentions\/api.* is an Envoy/ }
  t.match(await cluster.cli('share', 'api', '--with', 'web@east', '--concurrency', '5'), refused)
  t.match(await cluster.cli('share', 'api', '--with', 'web@east', '--rate', '5/s'), { code: 0 }, 'a rate is accepted')
  t.match(await cluster.cli('peering', 'limit', '--name', 'east', '--concurrency', '5'), { code: 1, stderr: /quota in mesh\/mesh/ })
  const limited = (MaxConcurrentRequests: number) => ({
    Kind: 'service-intentions',
    Name: 'api',
    Sources: [
      { Name: 'web', Peer: 'east', Action: 'allow', Limits: { MaxConcurrentRequests } },
      { Name: 'cron', Action: 'deny' },
    ],
  })
  await t.resolves(write(limited(5)), 'a write that also denies cron is accepted')
  await t.resolves(write(limited(4)), 'a stored quota can be changed')
  await until('top reports it', async () =>
    /not enforced: an instance of api-sidecar-proxy is an Envoy/.test((await cluster.cli('top')).stdout),
  )
})
