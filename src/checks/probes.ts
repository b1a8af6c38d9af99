/** Selects the probe of a check by the members of its definition. */
import { otherListenerNote } from '../lib/dial/other-listener.ts'
import { otherListenerOf } from '../lib/dial/listeners.ts'
import type { Loopback } from '../lib/dial/loopback.ts'
import type { CheckDefinition } from '../mesh/catalog/check.ts'
import { isAliasCheck } from '../mesh/catalog/registration.ts'
import { parseAddress } from './connect.ts'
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

/**
 * Wraps a probe. If the connection is refused while the port is open on another address, the output says so. A confined check gets no such
 * note, because it must not reveal this host's listeners.
 */
function notingListener(probe: Kind['probe']): Kind['probe'] {
  return async (definition, stop, loopback) => {
    const outcome = await probe(definition, stop, loopback)
    if (!outcome.isRefused || definition.confinedTo !== undefined) return outcome
    const { tcp, grpc, h2ping, http = '' } = definition
    const at = parseAddress((tcp || grpc || h2ping || http).replace(/^\w+:\/\//, '').split('/')[0]!)
    const other = at && (await otherListenerOf(at.host, at.port))
    if (!other) return outcome
    return { ...outcome, output: `${outcome.output}; ${otherListenerNote(other)}`, cause: { kind: 'other-listener', detail: other } }
  }
}

const kinds: Kind[] = [
  { type: 'http', asks: each => each.http, probe: notingListener(checkHttp) },
  { type: 'tcp', asks: each => each.tcp, probe: notingListener(checkTcp) },
  { type: 'udp', asks: each => each.udp, probe: checkUdp },
  { type: 'grpc', asks: each => each.grpc, probe: notingListener(checkGrpc) },
  { type: 'h2ping', asks: each => each.h2ping, probe: notingListener(checkH2Ping) },
  { type: 'script', asks: commandOf, probe: checkScript },
]

/** Returns undefined for TTL and alias checks, which are not polled. */
export function probeOf(definition: CheckDefinition): Kind['probe'] | undefined {
  return kinds.find(({ asks }) => asks(definition))?.probe
}

export function typeOf(definition: CheckDefinition): string {
  return kinds.find(({ asks }) => asks(definition))?.type ?? (isAliasCheck(definition) ? 'alias' : 'ttl')
}
