/** TLS versions and cipher suites of an agent's listeners. All suites have forward secrecy and authenticated encryption. */
import { constants, getFips } from 'node:crypto'
import tls, { type SecureContextOptions, type SecureVersion } from 'node:tls'

/** The TLS 1.2 suites: from the IANA name, which configuration files use, to the OpenSSL name. The TLS 1.3 suites are always offered. */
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

/** Finite-field groups are left out, because they let a client cause much work with little of its own. */
const classicGroups = 'X25519:P-256:P-384'
let groups: string | undefined

/** Prefers the post-quantum hybrid, which needs OpenSSL 3.5. A client without it gets a classic group, in no more round trips. */
function supportedGroups(): string {
  const ecdhCurve = `X25519MLKEM768:${classicGroups}`
  try {
    tls.createSecureContext({ ecdhCurve })
    return ecdhCurve
  } catch {
    return classicGroups
  }
}

/** True if the operator may have chosen the groups for the whole process, as the proxies then use them too. */
function hasChosenGroups(): boolean {
  const flags = [...process.execArgv, process.env['NODE_OPTIONS']].join(' ')
  return (
    tls.DEFAULT_ECDH_CURVE !== 'auto' ||
    getFips() === 1 ||
    Boolean(process.env['OPENSSL_CONF']) ||
    /--openssl-(?:shared-)?config/.test(flags)
  )
}

/** Converts the rules to options for a secure context of node:tls. */
export function ruleOptions({ minVersion, cipherSuites: names }: TlsRules): SecureContextOptions {
  return {
    minVersion,
    ciphers: [suites13, ...names.map(name => suites[name])].join(':'),
    honorCipherOrder: true,
    ...(!hasChosenGroups() && { ecdhCurve: (groups ??= supportedGroups()) }),
    // Otherwise a client could make the server repeat the handshake endlessly on one connection.
    secureOptions: constants.SSL_OP_NO_RENEGOTIATION,
  }
}
