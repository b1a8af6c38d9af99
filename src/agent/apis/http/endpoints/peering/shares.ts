/** /v1/isthmus/shares: lists which peers can reach what, and changes exports and intentions in one transaction. */
import { revocationsPath } from '../../../../../wire/sharing/revocations.ts'
import { ShareRequest, sharesPath, UnshareRequest } from '../../../../../wire/sharing/shares.ts'
import { resumeResources, share, unshare } from '../../../../operations/access/shares.ts'
import { listRevocations, listShares } from '../../../../operations/access/sharing-source.ts'
import { permission } from '../../needs.ts'
import { json } from '../../reply.ts'
import { decodeBody } from '../../request.ts'
import { type Call, type Route, route } from '../../route.ts'

const texts = { prefix: 'Request decode failed' }

async function put(call: Call) {
  const { resume, ...request } = decodeBody(call.body, ShareRequest, texts)
  return json(resume.length > 0 ? await resumeResources(call, { resume, ...request }) : (await share(call, request)).result)
}

export const shareRoutes: Route[] = [
  route('GET', sharesPath, {
    scope: 'partition',
    needs: permission('mesh', 'read'),
    what: 'lists which services of peers can call which services here',
    handler: async call => json(await listShares(call)),
  }),
  route('PUT', sharesPath, {
    scope: 'partition',
    needs: permission('mesh', 'write'),
    body: ShareRequest,
    what: 'shares services atomically; also needs intentions:write, and service:write for members or a Host',
    handler: put,
  }),
  route('GET', revocationsPath, {
    scope: 'partition',
    needs: permission('mesh', 'read'),
    what: 'lists the revoked shares and imports; a share also needs intentions:read',
    handler: call => json(listRevocations(call)),
  }),
  route('DELETE', sharesPath, {
    scope: 'partition',
    needs: permission('mesh', 'write'),
    body: UnshareRequest,
    what: 'revokes shares, atomically unless their entries exceed 960 KiB; also needs intentions:write',
    handler: async call => json(await unshare(call, decodeBody(call.body, UnshareRequest, texts))),
  }),
]
