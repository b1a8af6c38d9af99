/** A server with the partitions `a` and `b`, and client agents that join them, in this process and over real sockets. */
import type { Test } from 'tap'
import { startAgent, type Agent } from '../../../src/index.ts'
import { createLogger } from '../../../src/lib/log.ts'
import { freePorts } from '../../support/free-ports.ts'

export const management = '2b778dd9-f5f1-6f29-b4b4-9a5fa948757a'
export const enforced = { acl: { enabled: true, default_policy: 'deny', tokens: { initial_management: management } } }

/** Throws the text of a refusal. */
export async function api<T>({ httpUrl }: Agent, request: string, body?: unknown, token = management): Promise<T> {
  const [method, path] = request.split(' ') as [string, string]
  const answer = await fetch(httpUrl + path, { method, headers: { 'X-Consul-Token': token }, body: JSON.stringify(body) })
  const text = await answer.text()
  if (!answer.ok) throw new Error(`${answer.status} ${text}`)
  return (text === '' ? undefined : JSON.parse(text)) as T
}

export async function partitionScene(t: Test, settings: object = {}) {
  const [port] = (await freePorts(1)) as [number]
  const ports = { http: 0, dns: 0, grpc: -1, grpc_tls: -1 }
  const log: string[] = []
  const start = async (more: object) => {
    const logger = createLogger({ stream: { write: (line: string) => void log.push(line) } })
    const agent = await startAgent({ dev: true, env: {}, settings: { ports, ...more } }, { logger })
    t.teardown(() => agent.close())
    return agent
  }
  const server = await start({ node_name: 'srv', ports: { ...ports, server: port }, ...settings })
  for (const Name of ['a', 'b']) await api(server, 'PUT /v1/partition', { Name })
  const joinToken = async (partition: string) =>
    (await api<{ JoinToken: string }>(server, `POST /v1/operator/join-token?partition=${partition}`, {})).JoinToken
  const client = (more: object) => start({ node_name: 'app', server: false, retry_join: [`127.0.0.1:${port}`], retry_max: 1, ...more })
  let policies = 0
  /** The secret of a new token of the partition. */
  const aclToken = async (partition: string, Rules: string) => {
    const Name = `policy-${(policies += 1)}`
    await api(server, `PUT /v1/acl/policy?partition=${partition}`, { Name, Rules })
    return (await api<{ SecretID: string }>(server, `PUT /v1/acl/token?partition=${partition}`, { Policies: [{ Name }] })).SecretID
  }
  return { server, client, joinToken, aclToken, log }
}
