// The unit files in examples/systemd under a real systemd: starts complete when the service is ready, and under load no reload, replacement or
// restart loses one. Without systemd: daemons.test.ts.
import { readFileSync } from 'node:fs'
import type { AddressInfo } from 'node:net'
import t from 'tap'
import { freePorts } from '../support/free-ports.ts'
import { registerPair, startApp } from '../support/scenes/one-cluster.ts'
import { fullPace, PacedTraffic, type TrafficReport } from '../support/paced-traffic.ts'
import { call, cliPath, until } from '../support/processes.ts'
import { Systemd } from '../support/systemd.ts'

const [http, dns, grpcTls, apiPort, gatewayPort, ...sidecars] = (await freePorts(10)) as [
  number,
  number,
  number,
  number,
  number,
  ...number[],
]
const ports = `ports { http = ${http}, dns = ${dns}, grpc_tls = ${grpcTls}, sidecar_min_port = ${sidecars[0]}, sidecar_max_port = ${sidecars.at(-1)} }`
const t0 = t.testdir({
  'agent.d': { 'ports.hcl': `secure = false\nbind_addr = "127.0.0.1"\n${ports}\n` },
  'agent.env': '',
  'gateway.env': `ADDRESS=127.0.0.1:${gatewayPort}\nISTHMUS_HTTP_ADDR=127.0.0.1:${http}\n`,
  'sidecar-web.env': `ISTHMUS_HTTP_ADDR=127.0.0.1:${http}\n`,
  'sidecars.env': `ISTHMUS_HTTP_ADDR=127.0.0.1:${http}\n`,
  'sidecar-api.env': `ISTHMUS_HTTP_ADDR=127.0.0.1:${http}\n`,
})

/** The units hide /tmp, so that a clone there would not be visible to them. */
const isInTmp = /^\/(?:var\/)?tmp\//.test(cliPath)

/** The published unit files, with other paths, and without settings that a user session manager does not support. */
function unit(name: string): [string, string] {
  const text = readFileSync(`examples/systemd/${name}`, 'utf8')
  const here = text.replaceAll('/usr/bin/env isthmus', `${process.execPath} ${cliPath}`).replaceAll('/etc/isthmus', t0)
  const log = `[Service]\nStandardOutput=append:${t0}/log\nStandardError=inherit`
  return [
    name,
    here
      .replaceAll(/^(?:DynamicUser|User|ConfigurationDirectory|ProtectHome|ProtectKernelLogs|ProtectKernelTunables)=.*\n/gm, '')
      .replaceAll(/^PrivateTmp=.*\n/gm, isInTmp ? '' : '$&')
      .replace('[Service]', log),
  ]
}

const units = ['isthmus-agent.service', 'isthmus-sidecar@.service', 'isthmus-sidecars.service', 'isthmus-gateway.service']
const systemd = await Systemd.start(Object.fromEntries(units.map(unit))).catch((error: unknown) => String(error))
const options = typeof systemd === 'string' ? { skip: `no systemd can run here: ${systemd}` } : {}

t.test('the unit files hold under a real systemd', options, async t => {
  if (typeof systemd === 'string') return
  t.teardown(() => systemd.stop())
  const app = await startApp()
  t.teardown(() => app.close())
  const appPort = (app.address() as AddressInfo).port
  const control = async (...args: string[]) => {
    const { code, stdout } = await systemd.run(`systemctl --user ${args.join(' ')}`)
    if (code !== 0)
      t.comment(
        (await systemd.run(`systemctl --user status --no-pager ${args.at(-1)}`)).stdout,
        readFileSync(`${t0}/log`, 'utf8').slice(-3000),
      )
    t.equal(code, 0, args.join(' '))
    return stdout.trim()
  }
  const mainPid = (name: string) => control('show', '--property=MainPID', '--value', name)

  await control('start', 'isthmus-agent')
  t.equal((await call(http, '/v1/status/leader')).status, 200, 'it is started when it answers')
  await registerPair(async (path, body) => t.equal((await call(http, path, { method: 'PUT', body })).status, 200), apiPort, appPort)
  await control('start', 'isthmus-sidecar@api', 'isthmus-sidecar@web', 'isthmus-gateway')
  t.match(await call(apiPort, '/'), { status: 200, text: 'api heard ' }, 'the first call succeeds')

  const isRight = ({ status, text }: { status: number; text: string }, body: string) => status === 200 && text === `api heard ${body}`
  const traffic = new PacedTraffic({ httpPorts: [apiPort], appPort, pace: { ...fullPace, tunnels: 0 }, isRight })
  t.teardown(() => traffic.stop())
  await traffic.settled()
  const none = ({ what, sent, failed, own }: TrafficReport) => {
    t.same(failed.slice(0, 5), [], `${what}: 0 failed of ${sent}`)
    t.comment(`${what}: ${sent} sent, own stalls ${JSON.stringify(own)}`)
  }
  for (const name of ['isthmus-sidecar@web', 'isthmus-sidecar@api', 'isthmus-sidecar@web', 'isthmus-gateway']) {
    const before = await mainPid(name)
    const replaced = async () => {
      await control('reload', name)
      await until(`${name} has another main process`, async () => (await mainPid(name)) !== before, 60_000, 100)
    }
    none(await traffic.during(`reload of ${name}`, replaced, 1500))
    t.equal(await control('is-active', name), 'active', 'and the unit goes on when the first process has ended')
  }
  none(await traffic.during('reload of the agent', () => control('reload', 'isthmus-agent').then(() => undefined)))
  none(await traffic.during('restart of the agent', () => control('restart', 'isthmus-agent').then(() => undefined), 3000))
  const killed = await mainPid('isthmus-gateway')
  await control('kill', '--kill-who=main', '--signal=KILL', 'isthmus-gateway')
  await until(
    'a process that took over and was killed is started again',
    async () =>
      !['0', killed].includes(await mainPid('isthmus-gateway')) &&
      (await control('show', '--property=SubState', '--value', 'isthmus-gateway')) === 'running',
    60_000,
    200,
  )
  await control('stop', 'isthmus-sidecar@web')
  t.equal(await control('show', '--property=Result', '--value', 'isthmus-sidecar@web'), 'success')

  await control('stop', 'isthmus-sidecar@api')
  await control('start', 'isthmus-sidecars')
  await traffic.settled()
  const shared = await mainPid('isthmus-sidecars')
  const reload = async () => {
    await control('reload', 'isthmus-sidecars')
    await until('the shared proxy has another main process', async () => (await mainPid('isthmus-sidecars')) !== shared, 60_000, 100)
  }
  none(await traffic.during('reload of isthmus-sidecars', reload, 1500))
})
