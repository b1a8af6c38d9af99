/**
 * Reads the TLS settings of an agent: the `tls` stanza and the older keys at the top level. As in Consul, `tls.https` and
 * `tls.internal_rpc` override `tls.defaults`, which overrides the top-level keys.
 */
import { isAbsolute, resolve } from 'node:path'
import * as z from 'zod'
import { MeshError } from '../../lib/errors.ts'
import { cipherSuites, defaultTlsRules, type CipherSuite, type TlsRules } from '../lib/tls-suites.ts'
import { block, noted, ofServers } from './noted.ts'

const text = z.string()
const flag = z.boolean()

const rules = { tlsMinVersion: text.optional(), tlsCipherSuites: text.optional() }
const files = { caFile: text.optional(), caPath: text.optional(), certFile: text.optional(), keyFile: text.optional() }
const part = z.object({ ...files, verifyIncoming: flag.optional(), ...rules })
const ofNodePort = () => ofServers(text.optional(), 'a client gets its certificate from the servers when it joins')

/** Supported keys. */
export const tlsKeys = {
  tls: z
    .object({
      defaults: part.prefault({}),
      https: part.prefault({}),
      grpc: z.object({ ...rules, certFile: files.certFile, keyFile: files.keyFile }).prefault({}),
      internalRpc: z.object({ ...files, certFile: ofNodePort(), keyFile: ofNodePort() }).prefault({}),
    })
    .prefault({}),
  ...files,
  ...rules,
  verifyIncoming: flag.optional(),
  verifyIncomingHttps: flag.optional(),
}

const always = 'agents and servers always use mutual TLS, with certificates of the cluster'
const peers = 'peers and Envoys present no client certificate at the gRPC port'

/** Keys that are accepted without effect. */
export const unservedTls = {
  tls: block({
    defaults: block({ verifyOutgoing: noted(flag, always, true), verifyServerHostname: noted(flag, always, true) }),
    internalRpc: block({
      tlsMinVersion: noted(text, always, 'tlsv1_3'),
      tlsCipherSuites: noted(text, always),
      verifyIncoming: noted(flag, always, true),
      verifyOutgoing: noted(flag, always, true),
      verifyServerHostname: noted(flag, always, true),
    }),
    https: block({ verifyOutgoing: noted(flag, 'the HTTPS listener opens no connections') }),
    grpc: block({
      caFile: noted(text, peers),
      caPath: noted(text, peers),
      verifyIncoming: noted(flag, peers, false),
      useAutoCert: noted(flag, 'without cert_file, the gRPC port has a certificate of the cluster', true),
    }),
  }).optional(),
  tlsPreferServerCipherSuites: noted(flag, 'the cipher order of the server always applies', true),
  verifyIncomingRpc: noted(flag, always, true),
  verifyOutgoing: noted(flag, always, true),
  verifyServerHostname: noted(flag, always, true),
  serverName: noted(text, 'an HTTPS certificate of the cluster has the name of the node'),
  enableAgentTlsForChecks: noted(
    flag,
    'checks use no certificate of the agent; add your CA to the trust store of the host, or to SSL_CERT_FILE',
    false,
  ),
}

/** Keys that only one part of the `tls` stanza has. */
const onlyIn: Record<string, string> = { verify_server_hostname: 'tls.internal_rpc', use_auto_cert: 'tls.grpc' }

/** Returns a hint to append to the error if an unknown key belongs in another part of the `tls` stanza. */
export function tlsKeyHint(key: string): string {
  const [, name = ''] = /^tls\.\w+\.(\w+)$/.exec(key) ?? []
  const place = Object.hasOwn(onlyIn, name) ? onlyIn[name] : undefined
  return place === undefined ? '' : `; it belongs in ${place}`
}

export type TlsKey = keyof typeof tlsKeys
type Keys = z.infer<z.ZodObject<typeof tlsKeys>>

/** The certificate of the HTTPS listener, and its rules for clients. Paths are absolute. */
export interface ListenerTls extends TlsRules {
  /** If undefined, the listener uses a certificate from the cluster's own CA. */
  pair: { certFile: string; keyFile: string } | undefined
  /** The CAs that verify client certificates: one file, or all files of a directory. */
  authorities: { file: string } | { directory: string } | undefined
  verifyIncoming: boolean
}

export interface TlsSettings {
  https: ListenerTls
  /** TLS rules of the gRPC port. Peers are always shown a certificate from the cluster's CA there. */
  grpc: TlsRules
  /** The certificate that the gRPC port shows to Envoys. If undefined, they also see one from the cluster's CA. */
  envoys: ListenerTls['pair']
  /** The certificate shown to agents that join with `ca_file`. Without a pair, the server has no certificate that they accept. */
  internalRpc: Pick<ListenerTls, 'pair'>
}

/**
 * Resolves the TLS settings. `open.https` means that the HTTPS port is enabled, so a missing file is an error. `open.nodes` means that the
 * agent is a server, whose node port may open at any time.
 */
export function settleTls(keys: Keys, open: { https: boolean; nodes: boolean }, warnings: string[]): TlsSettings {
  const { tls } = keys
  const defaults = { ...tls.defaults }
  for (const key of ['caFile', 'caPath', 'certFile', 'keyFile', 'verifyIncoming', 'tlsCipherSuites'] as const)
    Object.assign(defaults, { [key]: defaults[key] ?? keys[key] })
  defaults.tlsMinVersion ??= olderVersions[keys.tlsMinVersion ?? ''] ?? keys.tlsMinVersion
  const https = { ...defaults, ...given(tls.https) }
  https.verifyIncoming = tls.https.verifyIncoming ?? keys.verifyIncomingHttps ?? defaults.verifyIncoming
  const internalRpc = { ...defaults, ...given(tls.internalRpc) }
  const lacking = open.nodes && (tls.internalRpc.certFile || tls.internalRpc.keyFile) ? missingOf(internalRpc) : undefined
  if (lacking) warnings.push(`tls.internal_rpc has no ${lacking}: agents that join by ca_file are refused; set both files`)
  const inherited = rulesOf('tls.defaults', defaults, undefined, warnings)
  const settings = {
    https: {
      ...rulesOf('tls.https', tls.https, inherited, warnings),
      pair: httpsPairOf(https, open.https),
      authorities: https.caFile ? { file: absolute(https.caFile) } : https.caPath ? { directory: absolute(https.caPath) } : undefined,
      verifyIncoming: https.verifyIncoming ?? false,
    },
    grpc: rulesOf('tls.grpc', tls.grpc, inherited, warnings),
    envoys: pairOf({ ...defaults, ...given(tls.grpc) }),
    internalRpc: { pair: pairOf(internalRpc) },
  }
  if (open.https && settings.https.verifyIncoming && settings.https.authorities === undefined) {
    throw new MeshError(
      'invalid',
      'tls.https.verify_incoming is set, but no CA certificates were provided; name the CA of your clients in tls.https.ca_file',
    )
  }
  return settings
}

function given<T extends object>(values: T): Partial<T> {
  return Object.fromEntries(Object.entries(values).filter(([, value]) => value !== undefined)) as Partial<T>
}

/** Makes a path absolute, so that later reads do not depend on the working directory. */
function absolute(path: string): string {
  return isAbsolute(path) ? path : resolve(path)
}

type Files = Pick<z.infer<typeof part>, 'certFile' | 'keyFile'>

function pairOf({ certFile, keyFile }: Files): ListenerTls['pair'] {
  return certFile && keyFile ? { certFile: absolute(certFile), keyFile: absolute(keyFile) } : undefined
}

/** Returns which of `cert_file` and `key_file` is missing if only one is set. */
function missingOf({ certFile, keyFile }: Files): 'cert_file' | 'key_file' | undefined {
  return Boolean(certFile) === Boolean(keyFile) ? undefined : certFile ? 'key_file' : 'cert_file'
}

function httpsPairOf(files: Files, isOpen: boolean): ListenerTls['pair'] {
  const missing = isOpen ? missingOf(files) : undefined
  if (missing === undefined) return pairOf(files)
  const there = missing === 'key_file' ? 'cert_file' : 'key_file'
  throw new MeshError('invalid', `tls.https has a ${there} and no ${missing}; set both, or neither for a certificate of the cluster's CA`)
}

/** Deprecated values of the top-level `tls_min_version`. */
const olderVersions: Record<string, string> = { tls10: 'TLSv1_0', tls11: 'TLSv1_1', tls12: 'TLSv1_2', tls13: 'TLSv1_3' }
const versions = ['TLSv1_0', 'TLSv1_1', 'TLSv1_2', 'TLSv1_3', 'TLS_AUTO']

function rulesOf(name: string, keys: z.infer<typeof part>, inherited: TlsRules | undefined, warnings: string[]): TlsRules {
  const { tlsMinVersion: version, tlsCipherSuites: suites } = keys
  const base = inherited ?? defaultTlsRules
  if (version && !versions.includes(version)) {
    throw new MeshError(
      'invalid',
      `${name}.tls_min_version: no matching TLS version found for ${version}, please specify one of [${versions.join(', ')}]`,
    )
  }
  if (version === 'TLSv1_0' || version === 'TLSv1_1')
    warnings.push(`${name}.tls_min_version ${version}: older versions than 1.2 are never served`)
  const minVersion = !version ? base.minVersion : version === 'TLSv1_3' ? 'TLSv1.3' : 'TLSv1.2'
  if (!suites) return { minVersion, cipherSuites: base.cipherSuites }
  if (version === 'TLSv1_3' || (!version && base.minVersion === 'TLSv1.3'))
    throw new MeshError('invalid', `${name}.tls_cipher_suites: TLS 1.3 cipher suites are not configurable; leave the key out`)
  return { minVersion, cipherSuites: suitesOf(`${name}.tls_cipher_suites`, suites, warnings) }
}

/** Weak suites that Consul accepts and this agent does not offer. */
const obsolete = /^TLS_ECDHE_(?:ECDSA|RSA)_WITH_AES_(?:128|256)_CBC_SHA$/

function suitesOf(key: string, list: string, warnings: string[]): readonly CipherSuite[] {
  const names = list.replaceAll(/\s/g, '').split(',').filter(Boolean)
  const isServed = (name: string): name is CipherSuite => (cipherSuites as readonly string[]).includes(name)
  const unknown = names.filter(name => !isServed(name) && !obsolete.test(name))
  if (unknown.length > 0)
    throw new MeshError('invalid', `${key}: no matching cipher suite found for ${unknown.join(',')}; there are ${cipherSuites.join(', ')}`)
  const served = names.filter(isServed)
  if (served.length === 0) throw new MeshError('invalid', `${key}: CBC suites are not supported; add one of ${cipherSuites.join(', ')}`)
  const left = names.filter(name => !isServed(name))
  if (left.length > 0) warnings.push(`${key}: CBC suites are not supported (${left.join(', ')}); the others are`)
  return served
}
