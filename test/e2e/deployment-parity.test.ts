// The same cases for each way to run a service: beside a server, beside a client agent, agentless, and inside the app. The last test backs
// the table of guarantees in docs/security.md, for each kind of proxy.
import { execFileSync } from 'node:child_process'
import { readFileSync, writeFileSync } from 'node:fs'
import { writeFile } from 'node:fs/promises'
import { join } from 'node:path'
import { setTimeout as delay } from 'node:timers/promises'
import t, { type Test as Tap } from 'tap'
import { Apps } from '../in-process/scene.ts'
import { freePorts } from '../support/free-ports.ts'
import { call, cliPath, ClusterProcess, start, until } from '../support/processes.ts'
import { columns, Guarantees, type Column } from './guarantees.ts'

const encrypt = Buffer.alloc(32, 1).toString('base64')
const acl = { enabled: true, default_policy: 'deny', tokens: { initial_management: 'root' } }
const server = await ClusterProcess.startInsecure('dc1', { server: true, encrypt, acl })
t.teardown(() => server.stop())
const joining = { server: false, encrypt, retry_join: [`127.0.0.1:${server.ports.server}`], acl: { tokens: { agent: 'root' } } }
const client = await ClusterProcess.startInsecure('dc1', { ...joining, node_name: 'host', bind_addr: '127.0.0.2' })
t.teardown(() => client.stop())
const apps = new Apps(server)

interface Deployment {
  agent: ClusterProcess
  isAgentless?: true
  isInProcess?: true
}

const deployments: Record<string, Deployment> = {
  server: { agent: server },
  'client agent': { agent: client },
  agentless: { agent: server, isAgentless: true },
  'in-process': { agent: server, isInProcess: true },
  'in-process and agentless': { agent: server, isInProcess: true, isAgentless: true },
}

const writePlainToken = (path: string) => writeFileSync(path, 'root\n')

/** Combines the difficult forms of a token file. api-client/credentials.test.ts has each by itself. */
function pipeUtf16Token(path: string): void {
  execFileSync('mkfifo', [path])
  void writeFile(path, '\uFEFFroot\r\n', 'utf16le')
}

interface Check {
  CheckID: string
  Status: string
  Output: string
  ModifyIndex: number
}

type Test = Pick<typeof t, 'teardown' | 'same'>
const headers = { 'x-consul-token': 'root' }
let count = 0

/** Starts a service with one TTL check, and waits until it is healthy in the mesh. */
async function deploy(t: Test, { agent, isAgentless, isInProcess }: Deployment, check: object = {}, writeToken = writePlainToken) {
  const name = `api${++count}`
  const [port, sidecarPort, admin] = (await freePorts(3)) as [number, number, number]
  const [file, tokenFile] = [join(server.directory, `${name}.json`), join(server.directory, `${name}.token`)]
  const checks = [{ id: name, ttl: '10m', status: 'passing', ...check }]
  writeFileSync(file, JSON.stringify({ service: { name, port, checks, connect: { sidecar_service: { port: sidecarPort } } } }))
  writeToken(tokenFile)
  const env = {
    ISTHMUS_HTTP_ADDR: `127.0.0.1:${agent.ports.http}`,
    ISTHMUS_HTTP_TOKEN_FILE: tokenFile,
    XDG_CACHE_HOME: join(server.directory, 'cache'),
  }
  const app = `import { createServer } from 'node:http'; createServer().listen(${port}, '127.0.0.1')`
  const flags = ['--service', file, '--admin', `127.0.0.1:${admin}`, ...(isAgentless ? ['--node', name] : [])]
  const variables = { ...env, ISTHMUS_ADMIN: `127.0.0.1:${admin}`, ...(isAgentless && { ISTHMUS_NODE: name }) }
  const running = isInProcess
    ? await apps.run(app, { service: file, env: variables })
    : start(process.execPath, [cliPath, 'sidecar', ...flags], env)
  t.teardown(() => running.stop('SIGKILL'))
  const instances = async (kind: string) =>
    (await call(server.ports.http, `/v1/health/${kind}/${name}`, { headers })).json as { Checks: Check[] }[]
  const service = {
    running,
    /** Those of the node, the service and its sidecar, as the server has them. */
    checks: async () => [...(await instances('service')), ...(await instances('connect'))].flatMap(each => each.Checks),
    async report(Status: string, Output = '') {
      const options = { method: 'PUT', headers, body: { Status, Output } }
      const { status, text } = await call(isAgentless ? admin : agent.ports.http, `/v1/agent/check/update/${name}`, options)
      if (status !== 200) throw new Error(text)
    },
    /** Waits for that status of the TTL check and of the sidecar's alias of it. */
    becomes: (status: string) =>
      until(`${name} is ${status}`, async () => {
        const found = (await service.checks()).filter(each => each.Status === status)
        return found.some(each => each.CheckID === `service:${name}-sidecar-proxy:2`) && found.find(each => each.CheckID === name)
      }),
  }
  await until(
    `${name} is healthy`,
    async () => {
      const all = await service.checks()
      if (all.length < 5 || all.some(each => each.Status !== 'passing')) throw new Error(JSON.stringify(all) + running.log())
      return (await call(admin, '/ready')).status === 200
    },
    undefined,
    250,
  )
  return service
}

const sharedServices = new Map<Deployment, ReturnType<typeof deploy>>()

/** Returns the service that several cases share. Each case reports another status than the one before, and the last one kills it. */
function sharedService(deployment: Deployment): ReturnType<typeof deploy> {
  if (!sharedServices.has(deployment)) sharedServices.set(deployment, deploy(t, deployment, { output_max_size: 4 }, pipeUtf16Token))
  return sharedServices.get(deployment)!
}

/** Runs `observe` for all deployments at once, and expects the same of each. */
function row(name: string, expected: unknown, observe: (t: Test, deployment: Deployment) => Promise<unknown>): void {
  void t.test(name, async t => {
    await Promise.all(
      Object.entries(deployments).map(async ([where, each]) => t.same(await observe(t, each).catch(String), expected, where)),
    )
  })
}

row('a token file may be a pipe, in UTF-16 with a byte-order mark and CRLF', 'busy', async (_, deployment) => {
  const service = await sharedService(deployment)
  await service.report('warning', 'busy')
  return (await service.becomes('warning')).Output
})

row('the output of a check is cut to its limit', 'disk ... (captured 4 of 9 bytes)', async (_, deployment) => {
  const service = await sharedService(deployment)
  await service.report('critical', 'disk full')
  return (await service.becomes('critical')).Output
})

t.test('a pause of the server fails no node', async t => {
  const services = await Promise.all(Object.values(deployments).map(each => sharedService(each)))
  for (const service of services) await service.report('passing')
  for (const service of services) await service.becomes('passing')
  const liveness = () => Promise.all(services.map(async each => (await each.checks()).find(({ CheckID }) => CheckID === 'serfHealth')!))
  const before = await liveness()
  server.agent.child.kill('SIGSTOP')
  // Longer than the timeouts of both failure detectors.
  await delay(18_000)
  server.agent.child.kill('SIGCONT')
  for (const service of services) await service.report('warning')
  for (const service of services) await service.becomes('warning')
  const after = await liveness()
  for (const [i, where] of Object.keys(deployments).entries()) t.same(after[i], before[i], `${where}: its check was never rewritten`)
})

row('a dead service is deregistered with its sidecar, if its check asks for that', true, async (t, deployment) => {
  const [other, service] = [await sharedService(deployment), await deploy(t, deployment, { deregister_critical_service_after: '1s' })]
  for (const each of [other, service]) {
    await each.report('critical')
    await each.becomes('critical')
    await each.running.stop('SIGKILL')
  }
  // The minimum is a minute. After five, an agentless node is removed anyway.
  await until('it is deregistered', async () => (await service.checks()).length === 0, 150_000, 1000)
  return (await other.checks()).length > 0
})

t.test('the guarantees of docs/security.md', async t => {
  const all = Object.keys(columns) as Column[]
  const present = all.filter(each => !columns[each])
  const scene = await Guarantees.start(t, present)
  const [head, , ...documented] = /^\| Guarantee .*\n(?:\|.*\n)+/m
    .exec(readFileSync('docs/security.md', 'utf8'))![0]
    .trim()
    .split('\n')
    .map(line => line.slice(2, -2).split(' | '))
  t.same(head!.slice(1), all, 'the table has a column for each kind of proxy')
  const tested: string[] = []

  /** `observe` returns the text of a cell, or throws. A cell may add a remark after a comma. */
  async function guarantee(name: string, observe: (t: Tap, column: Column) => Promise<string>): Promise<void> {
    tested.push(name)
    const cells = documented.find(([first]) => first === name) ?? []
    await t.test(name, async t => {
      const observed = await Promise.all(all.map(async each => columns[each] || observe(t, each).catch(String)))
      for (const [i, each] of all.entries()) t.equal(observed[i], cells[i + 1]?.split(',')[0], each, { skip: columns[each] })
    })
  }
  const yesIf = (isKept: boolean) => (isKept ? 'Yes' : 'No')

  await guarantee('A revocation denies the next request of an open connection', async (t, column) => {
    const { open, share, status } = await scene.service(t, column, 'http')
    const line = await open('web')
    const before = await line.get('/')
    await share({ Action: 'deny' })
    await until('a new connection is denied', async () => (await status('web')) !== 200)
    return yesIf(before === 200 && (await line.get('/')) !== 200)
  })

  await guarantee('A revocation closes open TCP connections', async (t, column) => {
    const { open, share, status } = await scene.service(t, column, 'tcp')
    const line = await open('web')
    const before = await line.get('/')
    await share({ Action: 'deny' })
    return yesIf(before === 200 && (await line.closes()) && (await until('job is served', async () => (await status('job')) === 200)))
  })

  await guarantee('A revocation closes in-flight requests and streams', async (t, column) => {
    const { open, share } = await scene.service(t, column, 'http', { drainTimeS: 1 })
    const line = await open('web')
    const before = await line.get('/hold')
    await share({ Action: 'deny' })
    return before === 200 && (await line.closes()) && column === 'Envoy' ? 'At its drain time' : yesIf(before === 200)
  })

  await guarantee('An expiry applies during a control-plane outage', async (t, column) => {
    const { open, share, status, cluster } = await scene.service(t, column, 'tcp')
    const line = await open('web')
    await line.get('/')
    await share({ ExpiresAt: new Date(Date.now() + 6000).toISOString() }, { Name: 'probe' })
    await until('the proxy has the expiry', async () => (await status('probe')) === 200)
    cluster.agent.child.kill('SIGSTOP')
    t.teardown(() => cluster.agent.child.kill('SIGCONT'))
    await until('web has expired', async () => (await status('web')) !== 200, 90_000, 250)
    return yesIf((await line.closes()) && (await until('job is served', async () => (await status('job')) === 200)))
  })

  await guarantee('Request rates of a caller, a peer and a route', async (t, column) => {
    const { name, share, status, write } = await scene.service(t, column, 'http')
    const rate = { RequestsPerSecond: 0.001, RequestsMaxBurst: 2 }
    const isLimited = (caller: string, path = '/') => until(`${caller} is limited`, async () => (await status(caller, path)) === 429)
    await share({ Limits: rate })
    await isLimited('web')
    const RateLimits = { InstanceLevel: { Routes: [{ PathPrefix: '/search', ...rate }] } }
    await write({ Kind: 'service-defaults', Name: name, Protocol: 'http', RateLimits })
    await isLimited('job', '/search')
    const others = [await status('job', '/%73earch'), await status('job'), await status('job'), await status('job')]
    await write({ Kind: 'mesh', PeerLimits: [{ Peer: 'partner', ...rate }] })
    await isLimited('job').finally(() => write({ Kind: 'mesh', PeerLimits: [] }))
    return yesIf(others.join() === '429,200,200,200')
  })

  await guarantee('Concurrency limits, and quotas of TCP services', async (t, column) => {
    const { open, share, status, cluster } = await scene.service(t, column, 'tcp')
    // The limit also counts a connection that was open before.
    await (await open('web')).get('/')
    const limited = { Limits: { MaxConcurrentRequests: 1 } }
    if (column !== 'Envoy') {
      await share(limited)
      return yesIf(await until('web is limited', async () => (await status('web')) === 0))
    }
    await t.rejects(share(limited), /nothing was changed.* is an Envoy/)
    await share({ Action: 'allow' }, { Name: 'cron' })
    // This write also ends the access of cron, so it is accepted.
    await share(limited)
    await until('check reports it', async () => /is not enforced: .* is an Envoy/.test((await cluster.cli('check')).stdout))
    return (await status('web')) === 200 ? 'No' : 'unreported'
  })

  await guarantee('A caller cannot forge `x-forwarded-client-cert` or `x-isthmus-partner`', async (t, column) => {
    const line = await (await scene.service(t, column, 'http')).open('web')
    const forged = 'x-forwarded-client-cert: By=x;Hash=0;URI=spiffe://x/svc/admin'
    const seen = []
    for (const path of ['/', '//unusual'])
      for (const headers of [`${forged}\r\n`, `${forged};Subject="\r\n${forged}\r\n`]) {
        await line.get(path, headers)
        seen.push(/caller By=spiffe[^,]*;URI=[^,]*\/svc\/web;/.test(line.received) && !line.received.includes('svc/admin'))
      }
    await line.get('/headers', 'X-Isthmus-Partner: forged\r\nx_isthmus.partner: forged\r\nx-other: kept\r\n')
    return yesIf(seen.every(Boolean) && line.received.includes('kept') && !line.received.includes('forged'))
  })

  await guarantee('Access logs redact credentials and query values', async (t, column) => {
    const { open, write, running } = await scene.service(t, column, 'http')
    const TextFormat = 'logged %REQ(:PATH)% %REQ(AUTHORIZATION)% %REQ(X-NONE?COOKIE)% %REQ(REFERER)% %REQ(X-PLAIN)%'
    await write({ Kind: 'proxy-defaults', Name: 'global', AccessLogs: { Enabled: true, TextFormat } })
    const headers = 'authorization: hunter2\r\ncookie: hunter2\r\nreferer: http://a/?b=hunter2\r\nx-plain: shown\r\n'
    await until('a request is logged', async () => {
      await (await open('web')).get('/items?page=hunter2', headers)
      return /logged \/items.* shown/.test(running.log())
    })
    return yesIf(!running.log().includes('hunter2'))
  })

  await guarantee('A stopping instance finishes in-flight requests, and sends callers away', async (t, column) => {
    const { open, stop, appPort } = await scene.service(t, column, 'http')
    const [held, other] = [await open('web'), await open('job')]
    await Promise.all([held.get('/hold'), other.get('/')])
    await stop()
    await until('the caller is sent away', async () => (await other.get('/')) === 0)
    await call(appPort, '/release')
    return yesIf(await until('the request finishes', async () => held.received.includes('released;')))
  })

  t.same(new Set(documented.map(([name]) => name)), new Set(tested), 'each row of the table has a test')
})
