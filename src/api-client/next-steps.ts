/** Advice for API errors that must have Consul's text, which gives none. The command line prints the advice on a separate line. */
import { type AdviceText, advised, isthmus, plainText } from '../lib/text/advice.ts'
import type { ErrorReason } from '../lib/errors.ts'

/** The validators of config entries return only Consul's text, so their errors have no reason on the wire. */
export type FailureCode = ErrorReason | 'duplicate-source' | 'kind-missing'

/** Consul's fixed texts, for a response without a reason, as Consul sends it. */
const consulTexts: readonly [FailureCode, RegExp][] = [
  ['no-leader', /^No cluster leader/],
  ['no-server', /No known Consul servers/],
  ['no-gateway', /no mesh gateway instances are registered/],
  ['token-required', /anonymous token lacks permission/],
  ['already-bootstrapped', /no longer allowed \(reset index/],
  ['needs-http', /incompatible with L7 intentions permissions|does not permit advanced routing/],
  ['malformed-token', /failed to decode token|peering token server name value is empty/],
  ['peering-token-refused', /a new peering token must be generated/],
  ['duplicate-source', /Sources\[\d+\] defines .* more than once/],
  ['kind-missing', /Payload does not contain a kind\/Kind key/],
]

const generalCodes = new Set<string | undefined>([undefined, 'invalid', 'bad-request', 'permission-denied', 'unavailable'])

/** Returns the code of an error. `sent` is the value of the error header. */
export function failureCode(sent: string | undefined, text: string): string | undefined {
  return generalCodes.has(sent) ? (consulTexts.find(([, pattern]) => pattern.test(text))?.[0] ?? sent) : sent
}

const steps = new Map<string | undefined, AdviceText>([
  [
    'node-missing',
    "a session belongs to the node of the agent, which is not in this partition's catalog; ask a client agent of the partition",
  ],
  [
    'duplicate-source',
    advised`this intention exists; "${isthmus`intention create --replace`}" changes it, and also removes its rules for paths, if it has any`,
  ],
  [
    'needs-http',
    advised`set the protocol first: echo '{"Kind": "service-defaults", "Name": "SERVICE", "Protocol": "http"}' | ${isthmus`config write -`}`,
  ],
  ['app-needs-http', '--replace discards the paths and methods of the callers that you name'],
  ['kind-missing', 'a config entry needs Kind and Name; a file with a service is for "isthmus services register"'],
  ['malformed-token', 'give the output of "isthmus peering generate-token" in the other cluster, or @FILE for a file that has it'],
  ['no-gateway', advised`start "${isthmus`gateway --address HOST:PORT`}" first`],
] satisfies [FailureCode, AdviceText][])

/** Advice for one case of a code. Each pattern is a fixed text of Consul, which an agent must send as it is. */
const narrowerSteps: readonly [FailureCode, text: RegExp, step: AdviceText][] = [
  // A longer message names the cause itself.
  ['no-leader', /No cluster leader\)?$/, 'the cluster has no leader, usually because etcd is unavailable; check the server logs'],
  [
    'token-required',
    /'service:write'/,
    advised`create a token for the service with "${isthmus`acl token create --service-identity NAME`}"`,
  ],
  [
    'malformed-token',
    /server name value is empty/,
    'this is not a peering token, but perhaps a join token; run "isthmus peering generate-token" in the other cluster',
  ],
]

export function withNextStep(message: string, code = failureCode(undefined, message)): AdviceText {
  const next = narrowerSteps.find(([each, text]) => each === code && text.test(message))?.[2] ?? steps.get(code)
  return next === undefined || message.endsWith(plainText(next)) ? message : advised`${message}\nnext: ${next}`
}
