/**
 * Keeps X-Forwarded-Client-Cert truthful at an exported service. Envoy must keep the element of a mesh gateway that terminates TLS, and can only keep
 * those of all callers or of none. So a script removes what any other caller has sent. Requests that need no script are recognized by their route.
 */
import { partitionOf } from '../names/partition-name.ts'
import type { Self } from '../snapshot/snapshot.ts'
import { realmOf } from '../names/spiffe.ts'
import type { Json } from './forms.ts'

export const callerHeader = 'x-forwarded-client-cert'

const gatewaysOf = ({ trustDomain, partition }: Self) => `spiffe://${realmOf(trustDomain, partitionOf(partition))}/gateway/mesh/dc/`

/** One of these matches a header that has only Envoy's element, or whose last element is that of an own gateway. RBAC denies certificates that imitate one. */
export function truthfulHeaders(self: Self): Json[] {
  return [
    { name: callerHeader, string_match: { contains: ',' }, invert_match: true },
    { name: callerHeader, string_match: { suffix: `;URI=${gatewaysOf(self)}${self.datacenter}` } },
  ]
}

/** Extends a script that defines `envoy_on_request`. Envoy's element is the last with the hash of the certificate, which cannot contain its own hash. */
export function removingForgedCallers(script: string, self: Self): string {
  return `${script}
local gateways, go_on = ${JSON.stringify(gatewaysOf(self))}, envoy_on_request

function envoy_on_request(request)
  local tls, headers = request:streamInfo():downstreamSslConnection(), request:headers()
  if (tls:uriSanPeerCertificate()[1] or ''):sub(1, #gateways) ~= gateways then
    local own = (',' .. (headers:get('${callerHeader}') or '')):match('^.*,(By=[^,;]*;Hash=' .. tls:sha256PeerCertificateDigest() .. '.*)')
    if own then headers:replace('${callerHeader}', own) else headers:remove('${callerHeader}') end
  end
  go_on(request)
end
`
}
