/** The causes of failing health checks that programs act on. Consul's API has no such field, so it is only stored and sent between agents. */
import { earlierOtherListener } from '../../lib/dial/other-listener.ts'
import { earlierTlsFault, type TlsFault } from '../../lib/dial/tls-fault.ts'
import type { CheckCause, HealthCheck } from './check.ts'

export type KnownCause =
  /** The port is closed at the checked address, and open at the address `detail`. */
  | { kind: 'other-listener'; detail: string }
  | { kind: `tls-${TlsFault['kind']}`; detail: string }
  /** `unexplained` is an alias of a check without output. A `pod-serving` pod is terminating, and still passes its readiness probes. */
  | { kind: 'unexplained' | 'pod-not-ready' | 'pod-serving' | 'proxy-left'; detail?: undefined }

export function tlsCause({ kind, text }: TlsFault): KnownCause {
  return { kind: `tls-${kind}`, detail: text }
}

/** Returns the TLS fault that `tlsCause` was made from, or undefined for another cause. */
export function tlsFaultOf({ kind, detail = '' }: CheckCause): TlsFault | undefined {
  return kind.startsWith('tls-') ? { kind: kind.slice('tls-'.length) as TlsFault['kind'], text: detail } : undefined
}

const earlierOutputs = new Map<string, KnownCause>([
  ['The pod is not ready', { kind: 'pod-not-ready' }],
  ['The pod is terminating, and still serves', { kind: 'pod-serving' }],
  ['The proxy has closed its connection', { kind: 'proxy-left' }],
])

/** An earlier release neither sends nor stores a cause, so its output is read instead. */
export function causeOf({ cause, output }: Pick<HealthCheck, 'cause' | 'output'>): KnownCause | undefined {
  if (cause) return cause as KnownCause
  const address = earlierOtherListener(output)
  if (address) return { kind: 'other-listener', detail: address }
  const fault = earlierTlsFault(/^TLS connect \S+ (.+)$/.exec(output)?.[1] ?? '')
  return fault ? tlsCause(fault) : earlierOutputs.get(output)
}
