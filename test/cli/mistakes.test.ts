// A command that succeeds without the effect that was meant says so on standard error. Its exit code and standard output stay those of Consul.
import { chmodSync } from 'node:fs'
import { Readable } from 'node:stream'
import t from 'tap'
import { Child } from '../../src/cli/process/child.ts'
import { agentWithHttp } from '../support/scenes/agent-parts.ts'
import { freePorts } from '../support/free-ports.ts'
import { call, until } from '../support/processes.ts'
import { against } from './harness.ts'

t.test('with an agent that has web and api, and the peering east', async t => {
  const [closed, ...ports] = (await freePorts(4)) as [number, ...number[]]
  const agent = await agentWithHttp({ sidecarPorts: { min: ports[0]!, max: ports.at(-1)! } })
  t.teardown(() => agent.close())
  // No sidecar runs here, which every change of access reports (test/e2e/sharing/access-reports.test.ts).
  const cli = async (line: string, stdin?: object) => {
    const result = await against(agent.url)(line.split(' '), JSON.stringify(stdin ?? ''))
    return { ...result, stderr: result.stderr.replace(/^Not confirmed: the sidecar of .*\n/gm, '') }
  }
  const register = (body: object) => call(agent.server.port, '/v1/agent/service/register', { method: 'PUT', body })
  const told = (stdout: string, ...notes: string[]) => ({ code: 0, stdout: `${stdout}\n`, stderr: notes.map(each => `${each}\n`).join('') })
  const Upstreams = [
    { DestinationName: 'api', LocalBindPort: 1 },
    { DestinationName: 'shop', DestinationPeer: 'east', LocalBindPort: 2 },
  ]
  await register({ Name: 'web', Port: 9, Connect: { SidecarService: { Proxy: { Upstreams } } } })
  const Check = { Name: 'App Listening', TCP: `127.0.0.1:${closed}`, Interval: '1s' }
  await register({ Name: 'api', Port: closed, Check, Connect: { SidecarService: {} } })
  t.equal((await cli('peering generate-token --name east')).code, 0)

  const opened = (caller: string) =>
    `Still open: ${caller} may call api by the default policy. To end it: isthmus intention create --deny --replace ${caller} api`

  await t.test('a mistyped name in an intention', async t => {
    t.same(await cli('intention create -deny web api'), told('Created: web => api (deny)'))
    t.same(
      await cli('intention create -deny wbe api'),
      told('Created: wbe => api (deny)', 'Note: no service wbe is registered yet; did you mean web?'),
    )
    t.match(await cli('intention create -deny web,batch api'), { code: 0, stderr: /this is one name, not a list\n$/ })
    t.match(await cli('intention create -file -', { SourceName: 'web', DestinationName: 'apii', Action: 'deny' }), {
      code: 0,
      stderr: /did you mean api\?/,
    })
  })

  await t.test('an entry that replaces other rules', async t => {
    const entry = {
      Kind: 'service-intentions',
      Name: 'api',
      Sources: [
        { Name: 'WEB', Action: 'allow' },
        { Name: 'web', Peer: 'east', Action: 'allow' },
      ],
    }
    const written = 'Config entry written: service-intentions/api'
    const note = 'Note: service-intentions/api was replaced as a whole, which removed: wbe => api (deny), web,batch => api (deny)'
    t.same(await cli('config write -', entry), told(written, [note, opened('wbe'), opened('web,batch')].join('\n')))
    t.same(await cli('config write -', entry), told(written))
  })

  await t.test('an export to a mistyped peer', async t => {
    const exported = (Peer: string) =>
      cli('config write -', { Kind: 'exported-services', Name: 'default', Services: [{ Name: 'api', Consumers: [{ Peer }] }] })
    const written = 'Config entry written: exported-services/default'
    t.same(await exported('eats'), told(written, 'Note: there is no peering eats yet; did you mean east?'))
    t.match((await cli('why web@east api')).stdout, 'api is not exported to any peer; its export names eats, but there is no such peering')
    t.same(
      await exported('east'),
      told(
        written,
        'Note: exported-services/default was replaced as a whole, which removed: api to eats\nNow allowed: web@east may call api (all).',
      ),
    )
  })

  await t.test('an intention that was meant for the caller of a peer', async t => {
    t.match(await cli('intention create -allow shop api'), {
      code: 0,
      stderr: /does not apply to shop@east.*: isthmus share api --with shop@east\n$/,
    })
  })

  await t.test('deleting what does not exist', async t => {
    const note = 'Note: there was no peering eats, so nothing changed; the peerings are: east'
    t.same(await cli('peering delete --name eats'), told('Successfully submitted peering connection, eats, for deletion', note))
    t.match(await cli('intention delete shpo api'), { code: 0, stderr: /^Note: there was no intention shpo => api, so nothing changed/ })
    t.same(await cli('intention delete shop api'), told('Intention deleted.', opened('shop')))
    t.match(await cli('config delete -kind service-intentions -name aip'), { code: 0, stderr: /^Note: there was no such entry/ })
  })

  await t.test('asking why with a mistyped upstream, or without its peer', async t => {
    t.match(
      (await cli('why web apii')).stdout,
      /\nnext: web has the upstream api: .* upstreams \{ destination_name = "apii", local_bind_port = PORT \}\n/,
    )
    t.match((await cli('why web shop')).stdout, '\nnext: web has the upstream shop@east: ')
    t.match((await cli('why web queue')).stdout, '\nnext: add {')
  })

  await t.test('an app on another port: its first failed check has a reason at once', async t => {
    const reason = `Aliased check "App Listening" failing: dial tcp 127.0.0.1:${closed}`
    await until('why has the reason', async () => (await cli('why web api')).stdout.includes(reason), undefined, 100)
    t.match((await call(agent.server.port, '/v1/health/checks/api')).json, [{ Output: /connection refused/ }])
  })
})

t.test('a script whose interpreter is missing is not reported as missing itself', { skip: process.platform === 'win32' }, async t => {
  const dir = t.testdir({ 'start.sh': '#!/bin/sh\r\ntrue\r\n' })
  chmodSync(`${dir}/start.sh`, 0o755)
  const context = { env: { PATH: dir }, stdin: Readable.from([]), stdout: { write() {} }, stderr: { write() {} } }
  const problem = async (program: string) =>
    (await new Child([program], { shell: false, env: {}, stdin: 'ignore' }, context).exited).problem
  const crlf = 'its interpreter "/bin/sh\\r" was not found; change the line endings of the file from CRLF to LF'
  t.equal(await problem(`${dir}/start.sh`), `exec: "${dir}/start.sh": ${crlf}`)
  t.equal(await problem('start.sh'), `exec: "start.sh": ${crlf}`)
  t.equal(await problem('stop.sh'), 'exec: "stop.sh": executable file not found in $PATH')
})
