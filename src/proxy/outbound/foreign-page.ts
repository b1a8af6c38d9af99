/** The response of an imported port to a foreign web page (mesh/match/web-access.ts). */
import { shellWord } from '../../lib/text/shell-word.ts'
import { foreignOrigin } from '../../mesh/match/web-access.ts'
import type { UpstreamResource } from '../../mesh/snapshot/snapshot.ts'
import type { Refused } from '../http1/request-handler.ts'

export function foreignPageRefusal(head: Parameters<typeof foreignOrigin>[0], port: UpstreamResource | undefined): Refused | undefined {
  const origin = port?.webAccess && foreignOrigin(head, port.webAccess)
  if (origin === undefined) return undefined
  // A page that has rebound its host name can read the response, so the text names neither the service nor the partner.
  const body = `isthmus: this port refuses web pages of other sites. If you trust this one, repeat "isthmus import ... --listen ..." with: --allow-origin ${origin ? shellWord(origin) : 'ORIGIN'}\n`
  return { ok: false, status: 403, body, reason: 'foreign-page' }
}
