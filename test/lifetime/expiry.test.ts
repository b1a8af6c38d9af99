// Shares and tokens under skewed and wrong clocks, and the reports of skew. With real processes, each host with a clock of its own.
import { readdirSync, readFileSync, rmSync } from 'node:fs'
import { get } from 'node:https'
import t from 'tap'
import type { ShareRow } from '../../src/wire/sharing/shares.ts'
import { call, until } from '../support/processes.ts'
import { dayMs, minuteMs, needsFaketime, startWorld, type Host, type Server } from './world.ts'

t.test('expiry and skew', { ...needsFaketime, timeout: 850_000 }, async t => {
  const { west, east, box, app, clientPort, calls, works, patiently } = await startWorld(end => t.teardown(end))
  const shareApi = (TTL: string) => west.api('PUT', '/v1/isthmus/shares', { Services: ['api'], Callers: ['web@east'], TTL })
  const newToken = (server: Server, ExpirationTTL: string) =>
    server.api<{ AccessorID: string; SecretID: string }>('PUT', '/v1/acl/token', { ExpirationTTL })
  const atClient = async (token: string) => (await call(clientPort, '/v1/agent/services', { headers: { 'x-consul-token': token } })).status
  const shown = (host: Host, command: string, text: RegExp) =>
    until(
      `${command} on ${host.name} shows ${text}`,
      async () => {
        const { output } = await host.cli(...command.split(' '))
        return text.test(output) && output
      },
      150_000,
      1000,
    )
  /** Waits for the metric, which is absent until the host has reported a skewed clock. */
  const skewMinutes = async (server: Server, label: string) => {
    const metric = async () =>
      (await server.api<string>('GET', '/v1/agent/metrics?format=prometheus'))
        .split('\n')
        .find(line => line.includes(`_clock_skew_seconds{${label}`))
    const line = await until(`${server.name} has the skew of ${label}`, metric, 150_000, 250)
    return Math.round(Number(line.split(' ')[1]) / 60)
  }
  const serverTime = async (server: Server) => Date.parse((await server.api<{ Time: string }>('GET', '/v1/isthmus/traffic')).Time)

  await t.test('hosts that are 30 minutes ahead are reported, and end no share or token early', async t => {
    for (const host of [box, app]) {
      await host.powerOff()
      host.setClock(30 * minuteMs)
    }
    await shareApi('20m')
    await works('with a share for 20 minutes')
    t.equal(await atClient((await newToken(east, '20m')).SecretID), 200, 'the client agent accepts a token for 20 minutes')
    t.equal(await skewMinutes(west, 'node="api--box"'), 30, 'the enrolled proxy has a metric')
    t.equal(await skewMinutes(east, 'node="app"'), 30, 'the client agent has a metric')
    await shown(west, 'check', /The clock of api--box is (?:29|30)m ahead/)
  })

  await t.test('both peers report their skew', async t => {
    east.setClock(30 * minuteMs)
    await shown(west, 'check', /The clock of the peer east is (?:29|30)m ahead/)
    await shown(east, 'top', /The clock of the peer west is (?:29|30)m behind/)
    t.equal(await skewMinutes(east, 'peer="west"'), -30, 'the peer has a metric')
  })

  await t.test('without a server, a clock that is set back revives no share and no token', async t => {
    await east.api('PUT', '/v1/isthmus/shares', { Services: ['web'], Callers: ['api@west'], TTL: '20m' })
    await shareApi('20m')
    const { SecretID } = await newToken(east, '20m')
    t.equal(await atClient(SecretID), 200, 'the client agent knows the token')
    await works('before the outage')
    for (const server of [west, east]) await server.powerOff('agent')
    const refusals = async () => [await calls.webToApi(), await calls.apiToWeb(), await atClient(SecretID)]
    const allRefused = (what: string) => patiently(what, async () => (await refusals()).every(status => status === 403))
    for (const host of [box, app]) host.setClock(55 * minuteMs)
    await allRefused('the shares and the token expire')
    for (const host of [box, app]) host.setClock(30 * minuteMs)
    // The agent stores its time every ten seconds.
    await until(
      'the agent has stored the time',
      async () => JSON.parse(readFileSync(app.path('data/client/clock.json'), 'utf8')).nowMs > Date.now() + 50 * minuteMs,
    )
    await until(
      'the clock is back',
      async () => Date.parse((await call(clientPort, '/')).headers['date'] as string) < Date.now() + 40 * minuteMs,
    )
    t.same(await refusals(), [403, 403, 403], 'they stay expired')
    for (const host of [box, app]) await host.powerOff()
    // The sidecar behind the client agent must learn the time from that agent.
    for (const name of readdirSync(app.path('sidecar'))) if (name.endsWith('.clock.json')) rmSync(app.path(`sidecar/${name}`))
    for (const host of [box, app]) host.boot()
    await allRefused('they stay expired after a restart')
    await works('the servers say that nothing has expired')
    await patiently('the token works again', async () => (await atClient(SecretID)) === 200)
  })

  await t.test('what a server expired by a wrong clock stays expired, and check has the commands that restore it', async t => {
    await shareApi('240h')
    const { AccessorID, SecretID } = await newToken(west, '240h')
    const { ID, JoinToken } = await west.api<{ ID: string; JoinToken: string }>('POST', '/v1/operator/join-token', {
      TTL: '240h',
      Services: ['job'],
    })
    const enrols = async () => (await box.cli('run', '--join', box.write('job', JoinToken), '--as', 'job', '--', 'true')).output
    const row = async () => (await west.api<ShareRow[]>('GET', '/v1/isthmus/shares'))[0]!
    const { ExpiresAt } = await row()
    west.setClock(30 * dayMs)
    await until('the expiries are recorded', async () => {
      const log = JSON.stringify(await west.api('GET', '/v1/isthmus/audit'))
      return ['"share expiry', '"token expiry', '"join-token expiry'].every(operation => log.includes(operation))
    })
    // A new join token makes the server delete old ones.
    await west.joinToken('other')
    await west.powerOff()
    west.setClock(0)
    west.boot()
    await until('the clock is corrected', async () => (await serverTime(west)) < Date.now() + dayMs)
    await t.rejects(west.api('GET', '/v1/acl/token/self', undefined, SecretID), /403 .*ACL not found/, 'the token stays expired')
    t.match(await enrols(), `run "isthmus join-token reinstate ${ID}"`, 'the join token stays expired')
    t.match(await row(), { Access: /^expired/, ExpiredEarly: true }, 'the share stays expired')
    t.match(
      (await west.cli('share')).output,
      /a wrong clock expired api for web@east early; .*isthmus share api --with web@east --for 239h/,
    )

    const report = await shown(west, 'check', /has expired although it ends at/)
    const commands = report.match(/isthmus (?:share|acl token reinstate|join-token reinstate) .*/g) ?? []
    t.equal(commands.length, 3, 'check has a command for each')
    for (const command of commands) t.match(await west.cli(...command.split(' ').slice(1)), { code: 0 }, command)
    t.match(await west.api('GET', '/v1/acl/token/self', undefined, SecretID), { AccessorID }, 'the token works again')
    t.notMatch(await enrols(), 'expired', 'so does the join token')
    t.ok((await row()).ExpiresAt <= ExpiresAt, 'the share is not extended')
    await works('after the renewal')
  })

  await t.test('a peering that fails for the dates of a certificate names the clock', async t => {
    await east.powerOff()
    east.setClock(10 * dayMs)
    east.boot()
    await shown(east, 'check', /The certificate of the peer west is expired or not yet valid by the clock/)
    t.ok(await shown(east, 'peering read --name west', /check the clock of this server and of the peer/), 'so does peering read')
  })

  await t.test('a sidecar whose clock is set back accepts no expired certificate', async t => {
    await west.api('PUT', '/v1/connect/intentions/exact?source=job&destination=api', { Action: 'allow' })
    const [{ Service }] = await west.api<[{ Service: { Address: string; Port: number } }]>('GET', '/v1/health/connect/api')
    const newLeaf = () => west.api<{ CertPEM: string; PrivateKeyPEM: string }>('GET', '/v1/agent/connect/ca/leaf/job')
    const isServed = ({ CertPEM: cert, PrivateKeyPEM: key }: Awaited<ReturnType<typeof newLeaf>>) =>
      new Promise<boolean>(resolve => {
        get({ host: Service.Address, port: Service.Port, cert, key, agent: false, rejectUnauthorized: false })
          .on('response', response => resolve(response.resume().statusCode === 200))
          .on('error', () => resolve(false))
      })
    const old = await newLeaf()
    await until('the certificate is accepted', () => isServed(old))
    await box.powerOff()
    box.setClock(4 * dayMs)
    box.boot()
    await until('the sidecar names the clock, and keeps trying', async () =>
      box.logs(Infinity).includes('check the clocks of this host and of the server'),
    )
    west.setClock(4 * dayMs)
    await until('the clock of the server is set', async () => (await serverTime(west)) > Date.now() + 3 * dayMs)
    await patiently('a new certificate is accepted', async () => isServed(await newLeaf()))
    await until('the sidecar has heard the time', async () => /"following the agent/.test(box.logs(Infinity)))
    box.setClock(0)
    await until('the clock of the sidecar is back', async () => (await skewMinutes(west, 'node="api--box"')) < -1000)
    t.notOk(await isServed(old), 'the expired one is refused')
  })
})
