/**
 * `TLS` of the mesh entry: the versions and cipher suites of connections between proxies. `Incoming` limits a proxy as a server, `Outgoing` as a
 * client. No setting enables a version below 1.2.
 */
import * as z from 'zod'
import { opensslCipher, tlsVersion } from './tls-settings.ts'
import type { Mesh } from './config-entry.ts'

const version = z.enum(['TLSv1.2', 'TLSv1.3'])

/** TLS limits of one direction, in OpenSSL's names. `ciphers` applies to TLS 1.2; an empty list means the defaults. */
export const TlsLimits = z.object({ minVersion: version, maxVersion: version, ciphers: z.array(z.string()) })
export type TlsLimits = z.infer<typeof TlsLimits>

export const noTlsLimits: TlsLimits = { minVersion: 'TLSv1.2', maxVersion: 'TLSv1.3', ciphers: [] }

type Direction = NonNullable<Mesh['tls']>['incoming']

/** Converts one direction of the mesh entry's `TLS`. Returns undefined if the settings limit nothing. */
export function tlsLimits({ tlsMinVersion = '', tlsMaxVersion = '', cipherSuites = [] }: Direction = {}): TlsLimits | undefined {
  const [minVersion, maxVersion] = [tlsVersion(tlsMinVersion, 'TLSv1.2'), tlsVersion(tlsMaxVersion, 'TLSv1.3')]
  const ciphers = cipherSuites.flatMap(name => opensslCipher(name) ?? [])
  return minVersion === 'TLSv1.2' && maxVersion === 'TLSv1.3' && ciphers.length === 0 ? undefined : { minVersion, maxVersion, ciphers }
}

export function meshTlsNotes({ tls }: Mesh): string[] {
  const problem = handshakeProblem(tlsLimits(tls?.incoming) ?? noTlsLimits, tlsLimits(tls?.outgoing) ?? noTlsLimits)
  return [
    ...(problem === undefined ? [] : [`no proxy of this cluster can open a connection to another one: ${problem}`]),
    ...directionNotes('TLS.Incoming', tls?.incoming),
    ...directionNotes('TLS.Outgoing', tls?.outgoing),
  ]
}

function directionNotes(at: string, { tlsMinVersion, tlsMaxVersion, cipherSuites = [] }: Direction = {}): string[] {
  const notes = Object.entries({ TLSMinVersion: tlsMinVersion, TLSMaxVersion: tlsMaxVersion })
    .filter(([, given]) => given === 'TLSv1_0' || given === 'TLSv1_1')
    .map(([name, given]) => `${at}.${name} ${given} is treated as TLSv1_2: proxies refuse older versions`)
  const unknown = cipherSuites.filter(name => opensslCipher(name) === undefined)
  if (unknown.length === 0) return notes
  const instead = unknown.length === cipherSuites.length ? 'the default suites apply' : 'the others apply'
  const named = `${JSON.stringify(unknown[0]!.slice(0, 80))}${unknown.length > 1 ? ` and ${unknown.length - 1} more` : ''}`
  return [...notes, `${at}.CipherSuites has names that are not known TLS 1.2 cipher suites (${named}): ${instead}`]
}

/** Returns the reason why a client with the limits `outgoing` cannot complete a handshake with a server with the limits `incoming`. */
function handshakeProblem(incoming: TlsLimits, outgoing: TlsLimits): string | undefined {
  if (incoming.maxVersion === 'TLSv1.3' && outgoing.maxVersion === 'TLSv1.3') return undefined
  if (incoming.minVersion === 'TLSv1.3' || outgoing.minVersion === 'TLSv1.3')
    return 'TLS.Incoming and TLS.Outgoing have no version in common'
  const lists = [incoming.ciphers, outgoing.ciphers].filter(list => list.length > 0)
  const common = lists[0]?.filter(name => lists.every(list => list.includes(name)))
  // Every proxy has an ECDSA key, so only ECDSA suites are usable.
  if (common === undefined || common.some(name => name.startsWith('ECDHE-ECDSA-'))) return undefined
  return 'they speak TLS 1.2, and TLS.Incoming and TLS.Outgoing have no TLS_ECDHE_ECDSA suite in common'
}
