/** The records of `isthmus apply`. */
import * as z from 'zod'
import { AppliedEntry, appliedPath } from '../../../../mesh/records/applied-files.ts'
import { blockedWith } from '../../cluster-step.ts'
import { badRequest } from '../../errors.ts'
import { permission } from '../../needs.ts'
import { type Reply, json } from '../../reply.ts'
import { decodeBody } from '../../request.ts'
import type { Call, Route } from '../../route.ts'

async function write({ agent, body }: Call): Promise<Reply> {
  const { data } = AppliedEntry.safeParse(decodeBody(body, z.unknown(), { prefix: 'Request decode failed' }))
  if (!data) throw badRequest('The body is not a record of "isthmus apply". Use that command.')
  return json(await agent.appliedFiles.write(data))
}

export const appliedFileRoutes: Route[] = [
  {
    method: 'GET',
    path: appliedPath,
    needs: permission('mesh', 'read'),
    what: 'returns what the files of `isthmus apply` have listed',
    handler: async ({ agent }) => json(await agent.appliedFiles.list()),
  },
  {
    method: 'PUT',
    path: appliedPath,
    needs: permission('mesh', 'write'),
    what: 'records what the file of a host lists',
    handler: write,
    isBlocked: blockedWith('/v1/config'),
  },
]
