/** Selects the probe of a check by the members of its definition. */
import type { Loopback } from '../lib/dial/loopback.ts'
import type { CheckDefinition } from '../mesh/check.ts'
import { isAliasCheck } from '../mesh/registration.ts'
import { checkHttp } from './http.ts'
import { checkGrpc, checkH2Ping } from './http2.ts'
import type { Outcome } from './poll.ts'
import { checkScript, commandOf } from './script.ts'
import { checkTcp } from './tcp.ts'
import { checkUdp } from './udp.ts'

interface Kind {
  /** The type as shown in the API. */
  type: string
  asks: (definition: CheckDefinition) => unknown
  probe: (definition: CheckDefinition, stop: AbortSignal, loopback?: Loopback) => Promise<Outcome>
}

const kinds: Kind[] = [
  { type: 'http', asks: each => each.http, probe: checkHttp },
  { type: 'tcp', asks: each => each.tcp, probe: checkTcp },
  { type: 'udp', asks: each => each.udp, probe: checkUdp },
  { type: 'grpc', asks: each => each.grpc, probe: checkGrpc },
  { type: 'h2ping', asks: each => each.h2ping, probe: checkH2Ping },
  { type: 'script', asks: commandOf, probe: checkScript },
]

/** Undefined for checks that are not polled: TTL and aliases. */
export function probeOf(definition: CheckDefinition): Kind['probe'] | undefined {
  return kinds.find(({ asks }) => asks(definition))?.probe
}

export function typeOf(definition: CheckDefinition): string {
  return kinds.find(({ asks }) => asks(definition))?.type ?? (isAliasCheck(definition) ? 'alias' : 'ttl')
}
