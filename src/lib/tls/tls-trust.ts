/**
 * Decides which CAs a TLS connection trusts. Configured CAs are the only trust anchors, whether roots or intermediates. Without any, a server outside
 * the mesh is verified with the system roots. Mesh identities are verified with `trustOnly`, which never falls back to them.
 */
import { readdirSync, readFileSync, statSync } from 'node:fs'
import { isIP } from 'node:net'
import { delimiter, join } from 'node:path'
import type { ConnectionOptions, SecureContext, SecureContextOptions, Server } from 'node:tls'
import { nodeTls } from '../node-on-demand.ts'
import { guardPeerCertificates } from './peer-leaf.ts'
import { certificateBlocks } from './pem.ts'

type Pem = string | Buffer

/** Paths of the CA bundle on Debian and Alpine, Red Hat (two), SUSE, and macOS and the BSDs. The first that exists is used. */
const hostBundles = [
  '/etc/ssl/certs/ca-certificates.crt',
  '/etc/pki/tls/certs/ca-bundle.crt',
  '/etc/pki/ca-trust/extracted/pem/tls-ca-bundle.pem',
  '/etc/ssl/ca-bundle.pem',
  '/etc/ssl/cert.pem',
]
const hostDirectory = '/etc/ssl/certs'
const maxContexts = 16

let roots: string[] | undefined
/** Modification time of the host's bundle when `roots` was read. */
let bundleTimeMs: number | undefined
/** Client contexts, by their CAs, certificate and key. Creating one with the system roots takes about 30 ms. */
const contexts = new Map<string, SecureContext>()

/**
 * Returns options that trust only `anchors`. `ca` is always a list, because Node replaces an empty string by its own roots. Every TLS client
 * must get its trust from here, which also protects it from certificates that crash Node.
 */
export function trustOnly(anchors: Pem | readonly Pem[]): SecureContextOptions {
  guardPeerCertificates()
  return { ca: [anchors].flat(), allowPartialTrustChain: true }
}

/**
 * Lets a server accept intermediates as trust anchors. Node's servers ignore `allowPartialTrustChain`, so call this whenever one that
 * verifies clients gets a context. If the inner context is not found, only chains up to a root are trusted.
 */
export function trustIntermediates(server: Server): void {
  const { _sharedCreds: shared } = server as { _sharedCreds?: { context?: { setAllowPartialTrustChain?: () => void } } }
  shared?.context?.setAllowPartialTrustChain?.()
}

/** Returns the context for connecting to a server outside the mesh. It trusts `ca`, or without that the system roots. */
export function clientContext({ ca, cert, key }: Pick<SecureContextOptions, 'ca' | 'cert' | 'key'>): SecureContext {
  const anchors = ca ?? systemRoots()
  if (contexts.size >= maxContexts) contexts.clear()
  const settings = JSON.stringify([ca, cert, key])
  if (!contexts.has(settings)) contexts.set(settings, nodeTls().createSecureContext({ ...trustOnly(anchors), cert, key }))
  return contexts.get(settings)!
}

/** Completes the options of `tls.connect` for a server outside the mesh. Its certificate must name `servername`, or else `host`; either may be an IP address. */
export function withTrust(options: ConnectionOptions): ConnectionOptions {
  const { rejectUnauthorized = true } = options
  const name = options.servername || options.host || 'localhost'
  return {
    ...options,
    secureContext: options.secureContext ?? clientContext(rejectUnauthorized ? options : { ...options, ca: [] }),
    rejectUnauthorized,
    // RFC 6066 3 allows no address in SNI, and newer Nodes throw.
    servername: isIP(name) === 0 ? name : '',
    checkServerIdentity: (_host, certificate) => nodeTls().checkServerIdentity(name, certificate),
  }
}

/** The host's trust store and Node's CAs, in PEM. They are read again when the host's bundle has changed. */
export function systemRoots(): readonly string[] {
  const { SSL_CERT_FILE: file, SSL_CERT_DIR: directories } = process.env
  const bundle = file || hostBundles.find(isFile)
  const timeMs = ifReadable(() => statSync(bundle ?? '').mtimeMs) ?? bundleTimeMs
  if (roots && timeMs === bundleTimeMs) return roots
  bundleTimeMs = timeMs
  contexts.clear()
  const files = [bundle, ...(directories || hostDirectory).split(delimiter).flatMap(filesIn)]
  const all = [...[...new Set(files)].flatMap(certificatesIn), ...nodeTls().getCACertificates()]
  roots = [...new Map(all.map(pem => [pem.replaceAll(/\s/g, ''), pem])).values()]
  return roots
}

function isFile(path: string): boolean {
  return ifReadable(() => statSync(path).isFile()) === true
}

function filesIn(directory: string): string[] {
  return ifReadable(() => readdirSync(directory).map(name => join(directory, name))) ?? []
}

function certificatesIn(path: string | undefined): string[] {
  return path && isFile(path) ? certificateBlocks(ifReadable(() => readFileSync(path, 'latin1')) ?? '') : []
}

function ifReadable<T>(read: () => T): T | undefined {
  try {
    return read()
  } catch {
    return undefined
  }
}
