/** Names the step at which a connection to another cluster fails. */
import type { X509Certificate } from 'node:crypto'
import { dialSteps } from '../errors.ts'
import { isLoopbackHost, splitHostPort } from '../net/address.ts'
import { visible } from '../text/escaped-text.ts'
import type { Handshake } from './handshake.ts'

export interface DialFault {
  step: (typeof dialSteps)[number]
  /** A clause that may follow "cannot be reached:". */
  text: string
  advice: string
}

/** Explains a connection that was not opened. `at` is the address that was dialled. */
export function connectFault({ cause: code, proxyProblem }: Extract<Handshake, { end: 'unconnected' }>, at: string): DialFault {
  // Behind an egress proxy, the direct attempt is expected to fail, unless the address itself has answered it.
  if (proxyProblem !== undefined && code !== 'ECONNREFUSED')
    return {
      step: 'egress-proxy',
      text: `the ${proxyProblem}`,
      advice: `if ${splitHostPort(at)?.host} needs no proxy, add it to NO_PROXY instead. A running isthmus keeps the variables that it was started with`,
    }
  if (code === 'ENOTFOUND' || code?.startsWith('EAI_'))
    return {
      step: 'dns',
      text: code === 'ENOTFOUND' ? 'that name has no address in DNS' : 'no DNS server answers for that name',
      advice: 'check the name and the resolver of this host; if it reaches the internet only through a proxy, set HTTPS_PROXY for isthmus',
    }
  const text = tcpFaults(at)[code ?? 'ETIMEDOUT'] ?? `the TCP connection fails with ${code}`
  return {
    step: 'tcp',
    text: proxyProblem === undefined ? text : `${text}; the ${proxyProblem}`,
    advice: `ask its operator whether isthmus runs at that address${unlessLoopback(at, `, and check that firewalls let this host connect to ${at}`)}`,
  }
}

/** Returns `clause`, which suspects the network, unless the address `at` is on loopback. */
export function unlessLoopback(at: string, clause: string): string {
  return isLoopbackHost(splitHostPort(at)?.host ?? '') ? '' : clause
}

const tcpFaults = (at: string): Record<string, string> => ({
  ECONNREFUSED: `the connection is refused, so isthmus does not run there${unlessLoopback(at, ', or a firewall rejects the port')}`,
  ENETUNREACH: 'this host has no route to that address',
  EHOSTUNREACH: 'this host has no route to that address, or the other host is off',
  ETIMEDOUT: `nothing answers${unlessLoopback(at, ', so a firewall drops the port, the host is off, or the address is wrong')}`,
})

export function inspectionAdvice(at: string): string {
  return `exempt ${at} from TLS inspection, and let load balancers pass TCP through`
}

/** True for the errors of a handshake whose response is not TLS. */
export function isNotTls(cause: string): boolean {
  return /WRONG_VERSION_NUMBER|PACKET_LENGTH_TOO_LONG|RECORD_LAYER_FAILURE/.test(cause)
}

export function issuerOf({ issuer = '' }: Partial<X509Certificate>): string {
  return `"${visible(issuer.replaceAll('\n', ', ').slice(0, 200))}"`
}
