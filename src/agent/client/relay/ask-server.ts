/** The calls that a client agent makes to a server for its apps and ports (agent/operations/apps/README.md). */
import { once } from 'node:events'
import type { IncomingMessage } from 'node:http'
import { text } from 'node:stream/consumers'
import { MeshError, messageOf, readErrorHeaders, refusalCodes } from '../../../lib/errors.ts'
import { PendingChange } from '../../../mesh/catalog/managed-service.ts'
import { claimHeaders } from '../../../wire/views/audit.ts'
import { nodeApi } from '../../../wire/cluster/node-link.ts'
import { currentActor } from '../../lib/actor.ts'
import type { ServerLink } from '../link/server-link.ts'
import type { Relay } from './relay.ts'

export async function askForPending(link: ServerLink, registered: string[]): Promise<PendingChange[]> {
  const reply = await link.call(nodeApi.pending, Buffer.from(JSON.stringify(registered))).catch((error: unknown) => {
    throw new MeshError('unavailable', `Apps and ports need a connected server of this release (${messageOf(error)}). Start or upgrade it.`)
  })
  return PendingChange.array().parse(JSON.parse(reply.toString()))
}

/** Sends a PUT, or a GET if there is no body, and turns a refusal back into an error with a code. */
export async function askServer(relay: Relay, path: string, token: string, body?: object): Promise<unknown> {
  let answer: IncomingMessage
  let reply: string
  const headers = { ...(token && { 'x-consul-token': token }), ...claimHeaders(currentActor()) }
  try {
    const sent = relay.request(path, headers, body ? 'PUT' : 'GET').on('error', () => {})
    ;[answer] = (await once(sent.end(JSON.stringify(body)), 'response')) as [IncomingMessage]
    reply = await text(answer)
  } catch (error) {
    throw new MeshError(
      'unavailable',
      `No server has answered (${messageOf(error)}), and the change may still take effect. Repeat the command.`,
    )
  }
  if (answer.statusCode === 200) return JSON.parse(reply)
  throw new MeshError(refusalCodes[answer.statusCode!] ?? 'unavailable', reply, readErrorHeaders(answer.headers))
}
