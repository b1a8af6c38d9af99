/** Calls an operation on the apps and ports of the agent's host. */
import type { AgentClient } from '../api-client/client.ts'
import { AnswerError } from '../api-client/errors.ts'
import { withNextStep } from '../api-client/next-steps.ts'
import { hostOfUrl } from '../lib/net/address.ts'
import { isOwnAddress } from '../lib/net/own-addresses.ts'
import { shellWord } from '../lib/text/shell-word.ts'
import { UserError } from '../lib/user-error.ts'
import { isHostOfUp, isManaged } from '../mesh/catalog/single-host.ts'
import type { Method, RequestPath, RequestOf, ResponseOf } from '../wire/api/api.ts'
import type { AgentCall } from './command.ts'

export function isAgentHere({ address }: AgentClient): boolean {
  return address.startsWith('unix:') || isOwnAddress(hostOfUrl(address))
}

/** Throws unless the agent runs on this host, where the user expects `localhost` and a port to be. `flag` is named in the error. */
export function demandOwnAgent(client: AgentClient, flag: string): void {
  if (!isAgentHere(client)) throw new UserError(`${flag} needs the agent of this host. Run the command on the host of ${client.address}.`)
}

/**
 * True if `share --app` and `import --listen` are known to work, and may be advised. They need `sidecar --all` on this host: `isthmus up`
 * runs it, and elsewhere only an existing app or port shows that it runs.
 */
export async function servesAppsAndPorts(client: AgentClient): Promise<boolean> {
  if (!isAgentHere(client)) return false
  // The token may lack the permissions.
  const self = await client.json('GET', '/v1/agent/self').catch(() => undefined)
  if (isHostOfUp(self?.Meta)) return true
  const services = await client.json('GET', '/v1/agent/services').catch(() => ({}))
  return Object.values(services).some(({ Tags }) => isManaged({ tags: Tags ?? [] }))
}

/** Returns the command that gives one program a port for a service. Unlike `import --listen`, it works on every host. */
export function runWithPort(caller: string, target: string, port: number | 'PORT', sameAgent = ''): string {
  return `isthmus run --as ${caller} --upstream ${shellWord(`${target}:${port}`)}${sameAgent} -- PROGRAM`
}

export async function hostOperation<M extends Method, Path extends RequestPath<M>>(
  { client }: Pick<AgentCall, 'client'>,
  flag: string,
  method: M,
  path: Path,
  body: RequestOf<M, Path>,
  timeoutMs?: number,
): Promise<ResponseOf<M, Path>> {
  demandOwnAgent(client, flag)
  try {
    return await client.json(method, path, { body, timeoutMs })
  } catch (error) {
    if (!(error instanceof AnswerError)) throw error
    if (error.status === 404 && error.body === undefined)
      throw new UserError(
        `${flag} needs an agent of this release. Restart the agent with it; on a host of "isthmus up", repeat that command.`,
      )
    throw new UserError(withNextStep(error.message, error.reason), 1, { cause: error })
  }
}
