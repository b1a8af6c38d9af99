/**
 * Stores a pod's ACL token and the CA roots in files, which the proxy reads for each request. The files survive a restart of the container,
 * so a restart needs neither a server nor a new token. There is no logout: the server deletes the token when the pod is deleted.
 */
import { existsSync, readFileSync } from 'node:fs'
import type { IncomingMessage } from 'node:http'
import { join } from 'node:path'
import { setTimeout as delay } from 'node:timers/promises'
import { followRoots } from '../../api-client/follow-roots.ts'
import { readText } from '../../api-client/internal-client.ts'
import { requestAgent } from '../../api-client/request.ts'
import type { AgentAddress } from '../../lib/net/agent-address.ts'
import { Backoff } from '../../lib/time/backoff.ts'
import { httpAgent } from '../../lib/dial/http-agent.ts'
import { MeshError, messageOf } from '../../lib/errors.ts'
import type { Logger } from '../../lib/log.ts'
import { replaceFile } from '../../lib/host/replace-file.ts'
import { authMethod, paths } from '../conventions.ts'
import type { PodConfig } from './pod-config.ts'

const refreshMs = 20_000
const caFile = join(paths.stateDir, 'ca.pem')

export class Credentials {
  readonly server: AgentAddress
  readonly #connections = httpAgent(true, { keepAlive: true, maxSockets: 1 })
  readonly #tokenFile: string
  readonly #furtherName: string | undefined

  /** Pass `furtherName` for each mesh name after the pod's first, because each name has its own token. */
  constructor({ server: url, partition }: PodConfig, ca: string, furtherName?: string) {
    const tokenFile = (this.#tokenFile = join(paths.stateDir, furtherName ? `token-${furtherName}` : 'token'))
    this.#furtherName = furtherName
    if (!existsSync(caFile)) replaceFile(caFile, ca, 0o600)
    this.server = { url, partition, tokenFile, tls: { caFile } }
  }

  /** Resolves once there is a token. A refused first login is fatal, so that the pod's status shows the reason. */
  async start(logger: Logger, signal: AbortSignal): Promise<void> {
    const backoff = new Backoff({ firstMs: 250, maxMs: 5000, jitter: 0.5 })
    const warn = (error: unknown) => logger.warn({ problem: messageOf(error) }, 'cannot get credentials from the server; retrying')
    while (!existsSync(this.#tokenFile)) {
      await this.#login().catch((error: unknown) => {
        if (isDenied(error)) throw error
        warn(error)
        return delay(backoff.nextMs(), undefined, { signal })
      })
    }
    setInterval(() => void this.#refresh().catch(warn), refreshMs).unref()
    if (!this.#furtherName) void followRoots(() => this.server, caFile, 0o600)
  }

  async #refresh(): Promise<void> {
    await this.#call('/v1/acl/token/self').catch((error: unknown) => (isDenied(error) ? this.#login() : Promise.reject(error)))
  }

  async #login(): Promise<void> {
    const login = {
      AuthMethod: authMethod,
      BearerToken: readFileSync(join(paths.accountDir, 'token'), 'utf8'),
      ...(this.#furtherName && { Meta: { service: this.#furtherName } }),
    }
    replaceFile(this.#tokenFile, (await this.#call<{ SecretID: string }>('/v1/acl/login', login)).SecretID, 0o600)
  }

  async #call<T>(path: string, login?: object): Promise<T> {
    const { partition } = this.server
    const options = { path, method: login ? 'POST' : 'GET', headers: partition ? { 'x-consul-partition': partition } : {} }
    const server = login ? { ...this.server, tokenFile: undefined } : this.server
    const response = await new Promise<IncomingMessage>((resolve, reject) => {
      requestAgent(server, { ...options, agent: this.#connections, signal: AbortSignal.timeout(15_000) })
        .on('response', resolve)
        .on('error', reject)
        .end(login && JSON.stringify(login))
    })
    const text = await readText(response)
    if (response.statusCode === 200) return JSON.parse(text) as T
    throw new MeshError(response.statusCode === 403 ? 'permission-denied' : 'unavailable', text)
  }
}

function isDenied(error: unknown): boolean {
  return error instanceof MeshError && error.code === 'permission-denied'
}
