/**
 * Prevents forged X-Forwarded-Client-Cert elements at an exported service. Envoy must keep the element that a TLS-terminating mesh gateway
 * adds, but it can only keep the header for all callers or for none. A Lua script therefore removes the elements that any other caller has
 * sent. Requests that do not need the script match a route that skips it.
 */
import { partitionOf } from '../names/partition-name.ts'
import type { Self } from '../snapshot/snapshot.ts'
import { realmOf } from '../names/spiffe.ts'
import type { Json } from './forms.ts'

export const callerHeader = 'x-forwarded-client-cert'

const gatewaysOf = ({ trustDomain, partition }: Self) => `spiffe://${realmOf(trustDomain, partitionOf(partition))}/gateway/mesh/dc/`

/**
 * Returns header matchers for requests that need no script: the header has only Envoy's own element, or its last element names a mesh
 * gateway of this partition and may keep its certificates. RBAC denies certificates that imitate such a gateway.
 */
export function truthfulHeaders(self: Self): Json[] {
  const isOwn = { name: callerHeader, string_match: { contains: ',' }, invert_match: true }
  return self.omitsCerts ? [isOwn] : [isOwn, { name: callerHeader, string_match: { suffix: `;URI=${gatewaysOf(self)}${self.datacenter}` } }]
}

/**
 * Extends a Lua script that defines `envoy_on_request`. Envoy's own element is the last one with the hash of the client certificate; it
 * cannot be forged, because a certificate cannot contain its own hash.
 */
export function removingForgedCallers(script: string, self: Self): string {
  return `${script}
local gateways, omits_certs, go_on = ${JSON.stringify(gatewaysOf(self))}, ${self.omitsCerts === true}, envoy_on_request

function envoy_on_request(request)
  local tls, headers = request:streamInfo():downstreamSslConnection(), request:headers()
  if (tls:uriSanPeerCertificate()[1] or ''):sub(1, #gateways) ~= gateways then
    local own = (',' .. (headers:get('${callerHeader}') or '')):match('^.*,(By=[^,;]*;Hash=' .. tls:sha256PeerCertificateDigest() .. '.*)')
    if own then headers:replace('${callerHeader}', own) else headers:remove('${callerHeader}') end
  elseif omits_certs and headers:get('${callerHeader}') then
    headers:replace('${callerHeader}', (headers:get('${callerHeader}'):gsub(';Cert="[^"]*"', ''):gsub(';Chain="[^"]*"', '')))
  end
  go_on(request)
end
`
}
