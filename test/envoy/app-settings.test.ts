// What an app sees of its callers, behind a sidecar of isthmus and behind an Envoy: the Host header, and the source address.
import { once } from 'node:events'
import { createServer } from 'node:http'
import type { AddressInfo } from 'node:net'
import t, { type Test } from 'tap'
import { headersAt, requestHeaders, responseHeaders } from '../mesh/match/url-headers.ts'
import { freePorts } from '../support/free-ports.ts'
import { call, until } from '../support/processes.ts'
import { registerWeb } from '../support/scenes/two-clusters.ts'
import { skip, startEnvoy, startHost } from './envoy.ts'

const listed = responseHeaders.filter(([name]) => name !== 'location')

for (const isEnvoy of [false, true]) {
  await t.test(isEnvoy ? 'Envoys' : 'sidecars of isthmus', { skip: isEnvoy && skip }, async t => {
    const host = await startHost(t, 'dc1')
    const { cluster } = host
    const app = createServer(({ headers, socket }, response) => {
      response.setHeader('location', headers['x-redirect'] ?? '/')
      response.setHeader('set-cookie', String(headers['x-cookies'] ?? 'a=1').split('|'))
      if (headers['x-own'])
        for (const [name, value] of headersAt(listed, String(headers['x-own']), String(headers['x-own'])))
          response.appendHeader(name, value)
      response.end(JSON.stringify({ ...headers, from: socket.remoteAddress }))
    })
    await once(app.listen(0, '127.0.0.1').unref(), 'listening')
    const Port = (app.address() as AddressInfo).port
    const [upstream, exposed, edge, edgeHealth] = (await freePorts(4)) as [number, number, number, number]
    let port = upstream
    const write = (entry: object) => cluster.api('PUT', '/v1/config', entry)
    await write({ Kind: 'service-defaults', Name: 'api', Protocol: 'http' })
    const Proxy = {
      Config: { isthmus_source_address: '127.0.0.6' },
      Expose: { Paths: [{ Path: '/health', ListenerPort: exposed, LocalPathPort: Port }] },
    }
    await cluster.api('PUT', '/v1/agent/service/register', { Name: 'api', Port, Connect: { SidecarService: { Proxy } } })
    await registerWeb(cluster, [{ DestinationName: 'api', LocalBindPort: upstream }])
    await Promise.all(
      ['api', 'web'].map(name =>
        isEnvoy ? startEnvoy(t, host, `${name}-sidecar-proxy`, { drains: true }) : cluster.proxy(name, 'sidecar', '--for', name),
      ),
    )
    const send = (headers: Record<string, string> = {}) => call(port, '/', { headers: { host: 'api.example', ...headers } })
    const seen = async (headers?: Record<string, string>) => (await send(headers)).json as Record<string, string>
    // An Envoy's open connections keep their former filters for one more request.
    const hostBecomes = (name: string) =>
      until(`the app gets ${name}`, async () => {
        const all = await Promise.all(Array.from({ length: 8 }, () => seen({ origin: 'http://api.example' })))
        return all.every(each => each['host'] === name && each['origin'] === `http://${name}`)
      })
    await hostBecomes('api.example')

    await t.test('the app sees the source address', async t => {
      t.equal((await seen())['from'], '127.0.0.6')
      t.match((await call(exposed, '/health')).json, { from: '127.0.0.6' }, 'also on an exposed path')
    })

    await t.test('no header leads from an exposed path to another', async t => {
      const headers = { 'x-original-url': '/admin', script_name: '/admin' }
      t.notMatch((await call(exposed, '/health', { headers })).text, '/admin')
    })

    const translates = (own: string) => async (t: Test) => {
      const same = await seen({ origin: 'http://API.example:80', referer: 'http://api.example/form?a=b' })
      t.match(same, { origin: `http://${own}`, referer: `http://${own}/form?a=b` }, 'a same-origin request stays one')
      t.notOk(same['x-forwarded-host'])
      t.notOk((await seen({ 'x-forwarded-port': '443' }))['x-forwarded-port'], "the original host's port is removed")
      for (const origin of [
        'http://evil.example',
        'http://api.example.evil.example',
        'http://api.example:81',
        'http://api.example@evil.example',
        'null',
      ])
        t.equal((await seen({ origin }))['origin'], origin, `${origin} is unchanged`)
      t.equal(
        (await seen({ origin: `http://${own}` }))['origin'],
        'http://cross-origin.invalid',
        'a cross-origin request does not become same-origin',
      )
      t.equal((await send({ 'x-redirect': `http://${own}/next` })).headers['location'], 'http://api.example/next')
      t.equal((await send({ 'x-redirect': 'https://login.example/' })).headers['location'], 'https://login.example/')
      const urls = await send({ ...Object.fromEntries(headersAt(requestHeaders, 'api.example', own)), 'x-own': own })
      for (const [name, value] of headersAt(requestHeaders, own, own)) t.equal((urls.json as Record<string, string>)[name], value, name)
      for (const [name, value] of headersAt(listed, 'api.example', own)) t.match(urls.headers[name], value, name)
      const cookies = `own=1; Domain=${own.split(':')[0]}; Path=/|shared=2; Domain=api.example|other=3; Domain=login.example`
      t.same(
        (await send({ 'x-cookies': cookies })).headers['set-cookie'],
        ['own=1; Path=/', 'shared=2; Domain=api.example', 'other=3; Domain=login.example'],
        "only a cookie for the app's host is translated",
      )
    }

    await t.test('a router and a splitter set Host', async t => {
      await write({ Kind: 'service-router', Name: 'api', Routes: [{ Destination: { RequestHeaders: { Set: { Host: 'routed:1' } } } }] })
      await hostBecomes('routed:1')
      await t.test('with Origin, Referer and Location', translates('routed:1'))
      await write({ Kind: 'service-splitter', Name: 'api', Splits: [{ Weight: 100, RequestHeaders: { Set: { host: 'split:2' } } }] })
      await hostBecomes('split:2')
      await t.test('also in a split', translates('split:2'))
      for (const kind of ['service-router', 'service-splitter']) await cluster.api('DELETE', `/v1/config/${kind}/api`)
      await hostBecomes('api.example')
    })

    await t.test('an ingress gateway sets Host', async t => {
      const Services = [{ Name: 'api', Hosts: ['api.example'], RequestHeaders: { Set: { Host: 'edge:3' } } }]
      await write({ Kind: 'ingress-gateway', Name: 'edge', Listeners: [{ Port: edge, Protocol: 'http', Services }] })
      if (isEnvoy) {
        await cluster.api('PUT', '/v1/agent/service/register', { Kind: 'ingress-gateway', Name: 'edge', Address: '127.0.0.1' })
        await startEnvoy(t, host, 'edge')
      } else await cluster.proxy('edge', 'gateway', '--kind', 'ingress', '--name', 'edge', '--address', `127.0.0.1:${edgeHealth}`)
      port = edge
      t.teardown(() => void (port = upstream))
      await hostBecomes('edge:3')
      await t.test('with Origin, Referer and Location', translates('edge:3'))
    })

    await t.test('share --host-header sets Host after authorization', async t => {
      const Permissions = [
        {
          Action: 'deny',
          HTTP: {
            Header: [
              { Name: 'origin', Exact: 'http://localhost:8000' },
              { Name: 'x-redirect', Exact: 'guarded' },
            ],
          },
        },
        { Action: 'allow', HTTP: { PathPrefix: '/' } },
      ]
      await write({ Kind: 'service-intentions', Name: 'api', Sources: [{ Name: 'web', Permissions }] })
      const share = (value: string) => cluster.cli('share', 'api', '--with', 'web@east', '--host-header', value)
      t.match(await share('http://localhost'), { code: 1, stderr: 'is not a Host header' })
      t.match((await share('localhost:8000')).stdout, '+ service-defaults/api: Host header localhost:8000')
      await hostBecomes('localhost:8000')
      await t.test('with Origin, Referer and Location', translates('localhost:8000'))
      t.equal(
        (await send({ origin: 'http://api.example', 'x-redirect': 'guarded' })).status,
        200,
        'intentions see the Origin as it was sent',
      )
      t.notMatch((await cluster.cli('check')).stdout, 'earlier release', 'these proxies apply both settings')
      await share('')
      await hostBecomes('api.example')
    })

    await t.test('share --no-forward-certs shortens x-forwarded-client-cert', async t => {
      const header = async () => String((await seen({}))['x-forwarded-client-cert'])
      t.match(await header(), /Cert=.*Chain=/, 'a service has the certificates by default')
      await cluster.cli('share', 'api', '--with', 'web@east', '--no-forward-certs')
      await until('they are gone', async () => !/Cert=|Chain=/.test(await header()))
      t.match(await header(), /^By=.*;Hash=\w{64};.*URI=spiffe:.*\/svc\/web/, 'the caller is still named')
      await cluster.cli('share', 'api', '--with', 'web@east', '--forward-certs')
      await until('they are back', async () => (await header()).includes('Cert='))
    })

    if (isEnvoy) {
      const SidecarService = { Proxy: { Config: { isthmus_source_address: 'host' } } }
      await cluster.api('PUT', '/v1/agent/service/register', { Name: 'api', Port, Connect: { SidecarService } })
      t.ok(await until('calls fail', async () => (await send()).status === 503), 'an Envoy with the source address host refuses callers')
      // The agent caches its problems for half a second after the previous check.
      const isReported = async () => (await cluster.cli('check')).stdout.includes('cannot apply the source address "host"')
      t.ok(await until('check reports it', isReported), 'check reports it')
      return
    }
    await t.test('settings that cannot work are refused or reported', async t => {
      const register = (proxy: object) =>
        cluster.api('PUT', '/v1/agent/service/register', { Name: 'db', Port, Connect: { SidecarService: { Proxy: proxy } } }, true)
      t.match(await register({ Config: { isthmus_source_address: '::1' } }), { status: 400, text: 'the app is not at ::1' })
      t.match(await register({ ...Proxy, LocalServiceAddress: 'localhost' }), { status: 400, text: 'needs an app at an IPv4 address' })
      await register({ Config: { isthmus_source_address: 'host' }, LocalServicePort: 5672 })
      t.match(
        (await cluster.cli('share', 'db', '--with', 'web@east')).stderr,
        'log in as guest',
        'no source address helps at the port of AMQP',
      )
      t.match(
        (await register({})).headers['x-isthmus-note'],
        'removes Proxy.Config.isthmus_source_address',
        'a registration without it warns',
      )
      const RequestHeaders = { Set: { Host: 'a b', Upgrade: 'x' } }
      const { headers } = await write({ Kind: 'service-router', Name: 'api', Routes: [{ Destination: { RequestHeaders } }] })
      t.match(JSON.stringify(headers), /is not HOST or HOST:PORT.*routes cannot modify it/)
    })
  })
}
