// A server with enforced ACLs and the partitions team-a and team-b, each with the token of its operator.
import { randomUUID } from 'node:crypto'
import type { Test } from 'tap'
import { silentLogger, startAgent } from '../../../src/index.ts'
import { call } from '../processes.ts'

export async function twoTeams(t: Test, settings: object = {}) {
  const root = randomUUID()
  const acl = { enabled: true, default_policy: 'deny', tokens: { initial_management: root } }
  const ports = { http: 0, dns: -1, grpc: -1, grpc_tls: 0, server: 0 }
  const flags = { node_name: 'first-server', bind_addr: '127.0.0.1', ports, acl, ...settings }
  const agent = await startAgent({ dev: true, env: {}, flags }, { logger: silentLogger() })
  t.teardown(() => agent.close())
  const port = Number(new URL(agent.address.url).port)
  /** PUT if there is a body. Throws unless the status is 200. */
  const ask = async (token: string, path: string, body?: unknown) => {
    const answer = await call(port, path, { method: body === undefined ? 'GET' : 'PUT', body, headers: { 'X-Consul-Token': token } })
    if (answer.status !== 200) throw new Error(`${path}: ${answer.status} ${answer.text}`)
    return answer
  }
  const operatorOf = async (Name: string) => {
    await ask(root, '/v1/partition', { Name })
    const { json } = await ask(root, `/v1/acl/token?partition=${Name}`, { Policies: [{ Name: 'partition-management' }] })
    return (json as { SecretID: string }).SecretID
  }
  /** Registers a service and its sidecar on the node n1. Neither runs. */
  const register = async (token: string, name: string, proxy: object = {}) => {
    const Proxy = { DestinationServiceName: name, ...proxy }
    for (const Service of [{ Service: name }, { Kind: 'connect-proxy', Service: `${name}-proxy`, Port: 1, Proxy }])
      await ask(token, '/v1/catalog/register', { Node: 'n1', Address: '127.0.0.2', Service })
  }
  return { url: agent.address.url, port, root, a: await operatorOf('team-a'), b: await operatorOf('team-b'), ask, register }
}
