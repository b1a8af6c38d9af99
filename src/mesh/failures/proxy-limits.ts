/** Names each limit at which a proxy refuses or drops something, and the step that raises it. Logs and diagnostics share these texts. */
import { type AdviceText, advised, isthmus } from '../../lib/text/advice.ts'

export interface LimitText {
  /** Completes "reached …". `value` is the size of the limit. */
  name: (value: number) => string
  advice: AdviceText
  /** The advice on a host of `isthmus up`, if it differs. */
  adviceOfUp?: (value: number) => string
  /** An operator has set this limit, or reaching it fails no call of an identified caller. It is therefore only a warning. */
  isWarning?: boolean
}

const fairPart = 'One partner gets at most half of it, plus its own reserve.'
const ofService = {
  advice: advised`${fairPart} If the calls are wanted, raise --max-connections of "${isthmus`sidecar --all`}".`,
  adviceOfUp: (value: number) =>
    `${fairPart} Calls also pile up while an app hangs. If they are wanted, raise the limit there: isthmus up --max-connections ${2 * value}`,
}
const addHost = 'add memory, raise the limit of open files (LimitNOFILE, ulimit -n), or add a host'
const ofCircuit = (field: string): LimitText => ({
  name: value => `${field} (${value}) of an upstream`,
  advice: `Look at the called app, or raise UpstreamConfig.Defaults.Limits.${field} in the caller's service-defaults.`,
  isWarning: true,
})

const texts = {
  'service-inbound': { name: value => `its limit of ${value} inbound connections`, ...ofService },
  'service-outbound': { name: value => `its limit of ${value} outbound connections`, ...ofService },
  'process-connections': {
    name: value => `the limit of ${value} connections of its process`,
    advice: `${fairPart} If the calls are wanted, ${addHost}.`,
  },
  buffers: {
    name: value => `the budget of ${Math.round(value / 2 ** 20)} MiB for data that waits for a reader`,
    advice: `${fairPart} An app or client has stopped reading, here or at the partner: restart it, or add memory.`,
  },
  'app-capacity': {
    name: value => `the limit of ${value} concurrent calls to its app`,
    advice: `${fairPart} Look at the app, or add an instance.`,
  },
  'reverse-streams': {
    name: () => 'the limit of connections over the reverse sessions of one peer',
    advice: 'Look for a caller that keeps opening connections, or add a mesh gateway.',
  },
  'reverse-sessions': {
    name: value => `the limit of ${value} reverse sessions of one peer`,
    advice: 'Ask the partner to run fewer mesh gateways.',
  },
  'max-inbound-connections': {
    name: value => `MaxInboundConnections (${value})`,
    advice: 'If the calls are wanted, raise it in the service-defaults.',
    isWarning: true,
  },
  'caller-quota': {
    name: () => 'the quota of a caller',
    advice: advised`If the calls are wanted, raise --rate or --concurrency of "${isthmus`share`}", or the Limits of the intention.`,
    isWarning: true,
  },
  'peer-quota': {
    name: () => 'the quota of a peer',
    advice: 'If the calls are wanted, raise it with "isthmus peering limit".',
    isWarning: true,
  },
  'service-quota': {
    name: () => 'its RateLimits',
    advice: 'If the calls are wanted, raise them in the service-defaults.',
    isWarning: true,
  },
  'upstream-connections': ofCircuit('MaxConnections'),
  'upstream-pending': ofCircuit('MaxPendingRequests'),
  'upstream-requests': ofCircuit('MaxConcurrentRequests'),
  'stream-resets': {
    name: () => 'the limit on HTTP/2 streams that one connection may reset',
    advice: 'Look for a client that cancels its calls as soon as it has sent them.',
    isWarning: true,
  },
  handshakes: {
    name: value => `its limit of ${value} connections while clients had not finished their handshakes`,
    advice: "Restrict the port to your partners' addresses with a firewall, or add an instance.",
    isWarning: true,
  },
  'access-log': {
    name: () => 'the limit of access log lines that wait to be written',
    advice: "Lines are lost. Repair or speed up the log's destination; the proxy's log has the cause.",
    isWarning: true,
  },
  span: {
    name: () => 'the limit of spans that wait for their collector',
    advice: "Spans are lost. Repair the collector, or sample fewer calls; the proxy's log has the cause.",
    isWarning: true,
  },
} satisfies Record<string, LimitText>

export type LimitName = keyof typeof texts

export const limitTexts: Readonly<Record<LimitName, LimitText>> = texts

/** Returns undefined for a limit that a later release has added. */
export function limitTextOf(limit: string): LimitText | undefined {
  return Object.hasOwn(texts, limit) ? limitTexts[limit as LimitName] : undefined
}
