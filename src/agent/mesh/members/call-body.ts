/** Parses the body of a client agent's call, which is JSON of a given schema. */
import * as z from 'zod'
import { MeshError } from '../../../lib/errors.ts'
import { JoinRequest, partitionLinkVersion } from '../../../wire/cluster/node-link.ts'

const Version = z.object({ linkVersion: z.number() })

/** Parses a join request. The version is checked first, because the rest of a newer agent's request may be unreadable. */
export function joinRequestOf(body: Buffer): JoinRequest {
  const { linkVersion } = parsed(Version, body)
  if (linkVersion <= partitionLinkVersion) return parsed(JoinRequest, body)
  throw new MeshError(
    'unsupported',
    `the agent speaks version ${linkVersion} of the node protocol, and this server at most ${partitionLinkVersion}; update the servers before the agents`,
  )
}

export function parsed<T extends z.ZodType>(schema: T, body: Buffer): z.infer<T> {
  let value: unknown
  try {
    value = JSON.parse(body.toString('utf8'))
  } catch {
    throw new MeshError('bad-request', 'the message of the agent is not JSON')
  }
  const read = schema.safeParse(value)
  if (read.success) return read.data
  const [issue] = read.error.issues
  throw new MeshError('bad-request', `the message of the agent cannot be read: ${issue?.path.join('.')}: ${issue?.message}`)
}

export function asJson(value: unknown): Uint8Array {
  return Buffer.from(JSON.stringify(value))
}
