// The same cases for each way to run a service: beside a server, beside a client agent, agentless, and inside the app.
import { execFileSync } from 'node:child_process'
import { writeFileSync } from 'node:fs'
import { writeFile } from 'node:fs/promises'
import { join } from 'node:path'
import { setTimeout as delay } from 'node:timers/promises'
import t from 'tap'
import { Apps } from '../in-process/scene.ts'
import { freePorts } from '../support/free-ports.ts'
import { call, cliPath, ClusterProcess, start, until } from '../support/processes.ts'

const encrypt = Buffer.alloc(32, 1).toString('base64')
const acl = { enabled: true, default_policy: 'deny', tokens: { initial_management: 'root' } }
const server = await ClusterProcess.start('dc1', { server: true, encrypt, acl })
t.teardown(() => server.stop())
const joining = { server: false, encrypt, retry_join: [`127.0.0.1:${server.ports.server}`], acl: { tokens: { agent: 'root' } } }
const client = await ClusterProcess.start('dc1', { ...joining, node_name: 'host', bind_addr: '127.0.0.2' })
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

const tokenFiles = {
  'plain text': path => writeFileSync(path, 'root\n'),
  'UTF-8 with a BOM and CRLF': path => writeFileSync(path, '\uFEFFroot\r\n'),
  'UTF-16': path => writeFileSync(path, '\uFEFFroot\r\n', 'utf16le'),
  'a pipe': path => {
    execFileSync('mkfifo', [path])
    void writeFile(path, 'root\n')
  },
} satisfies Record<string, (path: string) => void>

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
async function deploy(t: Test, { agent, isAgentless, isInProcess }: Deployment, check: object = {}, writeToken = tokenFiles['plain text']) {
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

/** Runs `observe` for all deployments at once, and expects the same of each. */
function row(name: string, expected: unknown, observe: (t: Test, deployment: Deployment) => Promise<unknown>): void {
  void t.test(name, async t => {
    await Promise.all(
      Object.entries(deployments).map(async ([where, each]) => t.same(await observe(t, each).catch(String), expected, where)),
    )
  })
}

for (const [form, write] of Object.entries(tokenFiles)) {
  row(`a token file may be ${form}`, 'busy', async (t, deployment) => {
    const service = await deploy(t, deployment, {}, write)
    await service.report('warning', 'busy')
    return (await service.becomes('warning')).Output
  })
}

row('the output of a check is cut to its limit', 'disk ... (captured 4 of 9 bytes)', async (t, deployment) => {
  const service = await deploy(t, deployment, { output_max_size: 4 })
  await service.report('critical', 'disk full')
  return (await service.becomes('critical')).Output
})

t.test('a pause of the server fails no node', async t => {
  const services = await Promise.all(Object.values(deployments).map(each => deploy(t, each)))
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
  const [other, service] = [await deploy(t, deployment), await deploy(t, deployment, { deregister_critical_service_after: '1s' })]
  for (const each of [other, service]) {
    await each.report('critical')
    await each.becomes('critical')
    await each.running.stop('SIGKILL')
  }
  // The minimum is a minute. After five, an agentless node is removed anyway.
  await until('it is deregistered', async () => (await service.checks()).length === 0, 150_000, 1000)
  return (await other.checks()).length > 0
})
