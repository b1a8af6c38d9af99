/**
 * The interface of a pair of proxies: they take plain HTTP from a caller and forward it over mTLS to an application. Each proxy is a process, with its children, on
 * the measured core. Each product has its own file.
 */
import type { Running } from '../../test/support/processes.ts'
import type { Certificates } from './certificates.ts'
import type { Records } from './records.ts'

export type Protocol = 'http' | 'grpc' | 'tcp'

/** What all pairs have in common. */
export interface Ground {
  /** Directory for configuration files; removed at the end of the run. */
  directory: string
  certificates: Certificates
  /** Ports of the application: HTTP/1.1, HTTP/2 without TLS, and the server behind a `tcp` service. */
  backend: Record<Protocol, number>
  protocol: Protocol
  /** Everything is on, as in production: proxies log and trace to this, and those of isthmus have a cluster with three servers and ACLs. */
  production?: Records | undefined
}

export interface Pair {
  /** Port for the load. */
  port: number
  /** Processes whose CPU time counts, by role; none for the direct connection. */
  processes: { role: 'outbound' | 'inbound' | 'gateway' | 'caller' | 'callee'; pid: number }[]
  /** Processes whose CPU time is reported separately. */
  beside?: { role: string; pid: number }[] | undefined
  stop(): Promise<void>
}

/** A pair of two started processes. */
export function pairOf(port: number, outbound: Running, inbound: Running, role: 'outbound' | 'gateway' = 'outbound'): Pair {
  return {
    port,
    processes: [
      { role, pid: outbound.child.pid! },
      { role: 'inbound', pid: inbound.child.pid! },
    ],
    async stop() {
      await Promise.all([outbound, inbound].map(each => each.stop()))
    },
  }
}

export interface Contender {
  name: string
  version: string
  /** Ratios compare these with all others. */
  ours: boolean
  /** It has further settings, and is compared with the builds without them. */
  isVariant?: boolean
  start: (ground: Ground) => Promise<Pair>
  /** The same pair, with this many further upstreams for the caller. */
  startLarge?: (ground: Ground, upstreams: number) => Promise<Pair>
}

/** Why a contender cannot run here, and how to change that. */
export interface Absent {
  name: string
  reason: string
}
