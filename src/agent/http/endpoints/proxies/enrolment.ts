/** Exchanges the join token of a workload for an ACL token with its service identities. */
import * as z from 'zod'
import { MeshError } from '../../../../lib/errors.ts'
import { AclToken } from '../../../../mesh/acl/records.ts'
import { enrolPath } from '../../../../wire/join-token.ts'
import { refineActor } from '../../../audit/actor.ts'
import { unknownToken } from '../../../members/join-tokens.ts'
import { enrolledDescription } from '../../access/credentials.ts'
import { needsNothing } from '../../needs.ts'
import { json, type Reply } from '../../reply.ts'
import { decodeBody } from '../../request.ts'
import type { Call, Route } from '../../route.ts'
import { aclOf } from '../acl/acl-access.ts'

/** The workload chooses and stores its token secret before it enrols, so that it can retry after a lost response. */
const EnrolRequest = z.object({ joinSecret: z.string().max(256), secretId: z.uuid() })

/** Decodes the body. An invalid body gets the error of an unknown token, because any other error would reveal that the partition exists. */
function requestOf(body: Buffer): z.infer<typeof EnrolRequest> {
  try {
    return decodeBody(body, EnrolRequest, { prefix: '' })
  } catch {
    throw unknownToken()
  }
}

async function enrol(call: Call): Promise<Reply> {
  const { agent, body, unfiltered } = call
  const { joinSecret, secretId } = requestOf(body)
  const { tokens } = aclOf(call)
  const description = enrolledDescription(joinSecret.split('.')[0]!)
  const enrolled = () => [tokens.bySecret(secretId)].find(each => each?.description === description)
  // Retry after a write conflict, which means that another workload has used the join token. The loop therefore ends at the latest when the
  // join token has no uses left.
  for (;;) {
    const found = enrolled() ? undefined : await agent.nodes.joinTokens.find(joinSecret, undefined)
    await unfiltered.current()
    const known = enrolled()
    if (known) return json({ AccessorID: known.accessorId })
    if (found === undefined) continue
    refineActor({ name: `join token ${found.id}` })
    const request = AclToken.parse({ secretId, description, serviceIdentities: found.services.map(serviceName => ({ serviceName })) })
    await tokens.create(request, undefined, found.use()).catch((error: unknown) => {
      if (!(error instanceof MeshError && error.code === 'conflict')) throw error
    })
  }
}

export const enrolRoute: Route = {
  method: 'POST',
  path: enrolPath,
  needs: needsNothing('the join token in the body is the credential'),
  unknownCredential: unknownToken,
  body: EnrolRequest,
  what: 'exchanges the join token of a workload for an ACL token',
  handler: enrol,
}
