/**
 * Every reason for which a call fails or is denied, one row each. The types, the codes of `why`, the flags in access logs, the explanations
 * of `top` and the tables in docs/ (`npm run docs`) are derived from the rows. The keys are released API.
 */
import { type AdviceText, advised, isthmus } from '../../lib/text/advice.ts'

export interface Explained {
  /** A clause that completes a sentence, such as "no route matches". */
  cause: string
  /** The next step for the user. Undefined where running `isthmus why` gives a better answer. */
  advice?: AdviceText
}

/** Envoy's `%RESPONSE_FLAGS%`. */
export type ResponseFlag = '-' | 'NR' | 'UH' | 'UF' | 'UT' | 'UO' | 'RL' | 'UC' | 'DC' | 'DPE' | 'UPE'

interface Definition {
  /** The reason's meaning in `isthmus why`; present only if that command can report it. */
  why?: string
  /** The explanation and the Envoy response flag; present only if a proxy can record this reason for a real call. */
  call?: Explained & { flag: ResponseFlag }
  /** Completes the sentence "calls are denied ..."; present only for denials. */
  denial?: string
}

export const checkNetwork = 'Check that it runs, and that the network lets the caller reach this address.'
const checkCertificates = 'Check the token and the clock of both proxies.'

const definitions = {
  'unknown-source': { why: 'the caller is not registered, or has no sidecar' },
  'sidecar-down': { why: 'the sidecar of the caller does not run' },
  'no-listener': { why: 'the gateway has no listener with the port and scheme of the URL' },
  'certificate-missing': { why: 'a certificate that the listener names has no entry' },
  'certificate-mismatch': { why: 'no certificate of the listener is for the host' },
  redirected: { why: 'the listener answers with a redirect to HTTPS' },
  'host-not-enforced': {
    why: "the imported host is resolved outside the mesh: a local Kubernetes Service has that name, or the caller's sidecar is an Envoy",
  },
  'unknown-host': { why: 'no Kubernetes Service has the name in the URL' },
  'port-closed': { why: "the Kubernetes Service has no such port, or the pod's sidecar keeps it closed" },
  'outside-mesh': { why: "the caller's sidecar passes the call through, without mTLS or intentions" },
  'upstream-missing': {
    why: "the registration of the caller's sidecar has neither this upstream nor one that leads to it by a route, split, redirect or failover",
  },
  'unknown-peer': { why: 'there is no peering with this name' },
  'peering-down': { why: 'the peering was terminated, or is not connected and the service was never imported' },
  'peering-held': { why: 'the peering or guest is held until the operator confirms it' },
  'peering-stale': { why: 'the peering is not connected; calls use the data received last' },
  'not-exported': { why: 'the service is not exported to the cluster or the partition of the caller' },
  'not-imported': {
    why: 'an `imported-services` entry applies to the peer, and does not list this caller for the service',
    call: { flag: '-', cause: 'no import allows the call', advice: advised`Allow it with ${isthmus`import`}, or stop the calls.` },
    denial: 'by the imports of this cluster',
  },
  'share-ended': {
    call: {
      flag: '-',
      cause: 'the share has expired, was withdrawn or is not offered',
      advice: advised`To see which, and when: ${isthmus`import`}`,
    },
  },
  'peer-unavailable': {
    call: { flag: 'UH', cause: 'the peer has no running gateway, or no instance of the service', advice: 'Tell its operator.' },
  },
  'foreign-page': {
    call: {
      flag: '-',
      cause: 'a web page of another site sent the call to an imported port or name',
      advice: advised`If you trust the site, repeat ${isthmus`import`} with --allow-origin, or for a login with --allow-form-post.`,
    },
  },
  'chain-invalid': { why: 'the config entries for routing are not valid together' },
  'no-route': { why: 'no route, or no host or rule of a gateway, matches the request', call: { flag: 'NR', cause: 'no route matches' } },
  'unreachable-target': {
    why: 'no target of the route can be reached from this cluster',
    call: { flag: 'UH', cause: 'no target of the route can be reached' },
  },
  'failed-over': { why: 'the preferred target is not available, and a failover target is used' },
  'no-gateway': {
    why: 'there is no mesh gateway, or none is healthy',
    call: { flag: 'UH', cause: 'a partition on the route has no mesh gateway' },
  },
  'gateway-route-missing': {
    why: 'the mesh gateway does not serve the name of the service, or has no usable certificate for guests',
    call: { flag: 'NR', cause: 'the mesh gateway does not serve the server name' },
  },
  'gateway-unreachable': {
    why: 'the mesh gateway does not respond (`--live`)',
    call: { flag: 'UF', cause: 'the mesh gateway cannot be reached', advice: checkNetwork },
  },
  'packets-dropped': { why: 'the mesh gateway accepts connections, but no data passes (`--live`)' },
  'connection-reset': { why: 'a firewall, or a load balancer without a running mesh gateway, resets the connections (`--live`)' },
  'path-mtu': { why: 'small packets reach the endpoint, and large ones are lost (`--live`)' },
  'tls-intercepted': { why: 'TLS inspection or a load balancer answers in place of the service (`--live`)' },
  'no-endpoint': { why: 'the service has no instances', call: { flag: 'UH', cause: 'the service has no instance in the mesh' } },
  'no-healthy-endpoint': { why: 'no instance of the service is healthy', call: { flag: 'UH', cause: 'no instance or gateway is healthy' } },
  'endpoint-unreachable': {
    why: 'an instance does not respond (`--live`); as a warning, the agent of an instance in a peer or another partition does not answer',
    call: { flag: 'UF', cause: 'no sidecar of the service can be reached', advice: checkNetwork },
  },
  'app-unreachable': {
    why: 'the sidecar responds, but cannot reach its app (`--live`)',
    call: { flag: 'UF', cause: 'its sidecar cannot connect to the app', advice: 'Start the app, or correct the port of its registration.' },
  },
  'host-rejected': { why: 'the app refuses the Host of the request, and accepts `localhost` (`--live`)' },
  'protocol-mismatch': {
    why: 'caller and service are configured for different protocols',
    call: {
      flag: '-',
      cause: 'the caller does not speak the protocol that is configured for the service',
      advice: 'If the service is not HTTP, set Protocol = "tcp" in its service-defaults, which wins over proxy-defaults.',
    },
  },
  'no-trust-bundle': {
    why: 'the root certificates of the other cluster are missing',
    call: { flag: 'UH', cause: 'the root certificates for the service are missing' },
  },
  'certificate-expired': {
    why: 'a certificate has expired or expires soon, or a clock is wrong',
    call: { flag: 'UF', cause: 'a certificate has expired', advice: checkCertificates },
  },
  'certificate-not-yet-valid': {
    why: 'the certificate of a guest, or with `--live` that of a proxy, is not valid yet, usually because a clock is wrong',
    call: { flag: 'UF', cause: 'a certificate is not valid yet', advice: checkCertificates },
  },
  'wrong-identity': {
    why: 'an endpoint has the certificate of another service (`--live`)',
    call: { flag: 'UF', cause: 'the certificate of the other end is not accepted' },
  },
  'wrong-sni': {
    why: "the peer's gateway closes the connection for this server name (`--live`)",
    call: { flag: 'UH', cause: 'the server name of the upstream is not valid' },
  },
  'guest-refused': {
    why: 'the guest has no such caller, or its certificates have expired',
    call: { flag: '-', cause: "the guest's client certificate is not accepted", advice: advised`Compare it with ${isthmus`guest read`}.` },
  },
  'unknown-identity': {
    why: "the caller's identity is not accepted: no intention can name it, or its peer may not call the service",
    call: { flag: '-', cause: "the caller's certificate is not accepted" },
    denial: 'for an unknown identity',
  },
  denied: { why: 'an intention denies the call', call: { flag: '-', cause: 'an intention denies the call' }, denial: 'by an intention' },
  'denied-permission': {
    why: 'a permission of an intention denies the request',
    call: { flag: '-', cause: 'a permission of an intention denies the request' },
    denial: 'by a permission of an intention',
  },
  'denied-by-default': {
    why: 'no intention matches, and the default is to deny',
    call: { flag: '-', cause: 'no intention matches, and the default is to deny' },
    denial: 'by default',
  },
  'token-needed': {
    why: 'the request has no valid JWT. The verdict is `unknown` if it depends on keys that only the sidecar or the gateway has',
    call: { flag: '-', cause: 'a required JWT is missing or not valid' },
    denial: 'for lack of a valid JWT',
  },
  'malformed-path': {
    why: 'the path is malformed, and the proxy answers with status 400',
    call: { flag: '-', cause: 'the path is not accepted' },
    denial: 'for a malformed path',
  },
  audited: {
    why: 'an intention in audit mode would deny the call, which is allowed',
    call: { flag: '-', cause: 'an intention in audit mode would deny the call' },
  },
  'exporter-decides': { why: 'the intentions of the peer decide' },
  timeout: {
    why: 'a sidecar ends the request at its timeout (`--live`)',
    call: {
      flag: 'UT',
      cause: 'a timeout of the proxy is reached',
      advice: 'If the calls need that long, raise this timeout. Otherwise the app or a proxy hangs; isthmus why --live tests the proxies.',
    },
  },
  overflow: {
    why: 'a sidecar or gateway refuses new connections at a limit (`--live`)',
    call: {
      flag: 'UO',
      cause: 'a limit of connections or concurrent requests is reached',
      advice: "Look at the called app, or raise the limits of the upstream, the service's MaxInboundConnections or the share's quota.",
    },
  },
  'rate-limited': { call: { flag: 'RL', cause: 'the caller is over a quota' } },
  'upstream-reset': { call: { flag: 'UC', cause: 'the upstream resets the connection' } },
  'client-abort': {
    call: {
      flag: 'DC',
      cause: 'the caller disconnects before the response',
      advice:
        "The app hangs, or needs longer than a timeout of the caller or of its sidecar. If the calls need longer, raise RequestTimeout and any PerTryTimeout in the caller's cluster, and LocalRequestTimeoutMs in the app's cluster; docs/timeouts.md has the steps.",
    },
  },
  'malformed-request': { call: { flag: 'DPE', cause: 'the request violates HTTP' } },
  'malformed-response': {
    call: {
      flag: 'UPE',
      cause: 'the response violates HTTP',
      advice: 'If the app speaks TLS or another protocol, set Protocol = "tcp" in its service-defaults.',
    },
  },
  'unsupported-upgrade': { call: { flag: '-', cause: 'WebSockets need a service with the protocol http or tcp' } },
  'connection-refused': { call: { flag: '-', cause: 'a handshake fails, or a connection limit is reached' } },
  'proxy-closed': { call: { flag: '-', cause: 'the proxy stops, or closes the connection during an HTTP/1.1 request' } },
  'internal-error': {
    call: { flag: '-', cause: 'the proxy has an internal error', advice: 'Report it, with the stack trace from the log of the proxy.' },
  },
} satisfies Record<string, Definition>

type KeysWith<Member extends keyof Definition> = {
  [Key in keyof typeof definitions]: Member extends keyof (typeof definitions)[Key] ? Key : never
}[keyof typeof definitions]

export type WhyCode = KeysWith<'why'>
export type FailureReason = KeysWith<'call'>

/** Accepts any text as a key, because a proxy of a later release may report other reasons. */
export const failureReasons: ReadonlyMap<string, Definition> = new Map(Object.entries(definitions))

export const whyCodes = [...failureReasons].flatMap(([code, { why }]) => (why ? [code as WhyCode] : []))

export function isFailureReason(text: string): text is FailureReason {
  return failureReasons.get(text)?.call !== undefined
}
