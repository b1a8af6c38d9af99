/**
 * TLS versions and cipher suites of the servers of an agent. All suites have forward secrecy and authenticated encryption; the names are
 * IANA's, as configuration files spell them, and OpenSSL's.
 */
import { constants } from 'node:crypto'
import type { SecureContextOptions, SecureVersion } from 'node:tls'

/** Suites of TLS 1.2. Those of TLS 1.3 are always offered. */
const suites = {
  TLS_ECDHE_ECDSA_WITH_AES_128_GCM_SHA256: 'ECDHE-ECDSA-AES128-GCM-SHA256',
  TLS_ECDHE_RSA_WITH_AES_128_GCM_SHA256: 'ECDHE-RSA-AES128-GCM-SHA256',
  TLS_ECDHE_ECDSA_WITH_AES_256_GCM_SHA384: 'ECDHE-ECDSA-AES256-GCM-SHA384',
  TLS_ECDHE_RSA_WITH_AES_256_GCM_SHA384: 'ECDHE-RSA-AES256-GCM-SHA384',
  TLS_ECDHE_ECDSA_WITH_CHACHA20_POLY1305_SHA256: 'ECDHE-ECDSA-CHACHA20-POLY1305',
  TLS_ECDHE_RSA_WITH_CHACHA20_POLY1305_SHA256: 'ECDHE-RSA-CHACHA20-POLY1305',
} as const

const suites13 = 'TLS_AES_128_GCM_SHA256:TLS_AES_256_GCM_SHA384:TLS_CHACHA20_POLY1305_SHA256'

export type CipherSuite = keyof typeof suites
export const cipherSuites = Object.keys(suites) as readonly CipherSuite[]

export interface TlsRules {
  minVersion: Extract<SecureVersion, 'TLSv1.2' | 'TLSv1.3'>
  cipherSuites: readonly CipherSuite[]
}

export const defaultTlsRules: TlsRules = { minVersion: 'TLSv1.2', cipherSuites }

/** For a secure context of node:tls. */
export function ruleOptions({ minVersion, cipherSuites: names }: TlsRules): SecureContextOptions {
  return {
    minVersion,
    ciphers: [suites13, ...names.map(name => suites[name])].join(':'),
    honorCipherOrder: true,
    // X25519 first; without groups of finite fields.
    ecdhCurve: 'X25519:P-256:P-384',
    // A client could make the server shake hands again and again on one connection.
    secureOptions: constants.SSL_OP_NO_RENEGOTIATION,
  }
}
