/** The causes of failing health checks that programs act on. Consul's API has no such field, so it is only stored and sent between agents. */
import type { TlsFault } from '../../lib/dial/tls-fault.ts'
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

export function causeOf({ cause }: Pick<HealthCheck, 'cause'>): KnownCause | undefined {
  return cause as KnownCause | undefined
}
