/** Reads the certificate, the key and the client CAs of a listener. Errors name the file that cannot be used. */
import { createPrivateKey, X509Certificate } from 'node:crypto'
import { readdirSync, readFileSync, statSync } from 'node:fs'
import { basename, join } from 'node:path'
import { createSecureContext } from 'node:tls'
import { MeshError, messageOf } from '../../../lib/errors.ts'
import { versionOfFiles } from '../../lib/poll-files.ts'
import type { ListenerTls } from '../../config/tls-settings.ts'

export interface LoadedFiles {
  /** The certificate and key in PEM; undefined if no files are configured. */
  pair: { cert: string; key: string } | undefined
  /** The CAs of clients, in PEM. */
  authorities: string[] | undefined
}

export function loadTlsFiles({ pair, authorities }: Pick<ListenerTls, 'pair' | 'authorities'>): LoadedFiles {
  return { pair: pair && loadPair(pair), authorities: authorities && loadAuthorities(authorities) }
}

function loadPair({ certFile, keyFile }: NonNullable<ListenerTls['pair']>): { cert: string; key: string } {
  const [cert, key] = [read(certFile), read(keyFile)]
  const certificate = parsed(certFile, 'certificate', () => new X509Certificate(cert))
  const privateKey = parsed(keyFile, 'private key without a password', () => createPrivateKey(key))
  if (!certificate.checkPrivateKey(privateKey)) {
    throw new MeshError(
      'invalid',
      `the key in ${keyFile} is not that of the certificate in ${certFile}; set a matching certificate and key`,
    )
  }
  parsed(certFile, 'certificate chain', () => createSecureContext({ cert, key }))
  return { cert, key }
}

function loadAuthorities(from: NonNullable<ListenerTls['authorities']>): string[] {
  const files = 'file' in from ? [from.file] : filesBelow(from.directory)
  if (files.length === 0 && 'directory' in from) throw new MeshError('invalid', `no CA certificates were found in ${from.directory}`)
  return files.map(file => {
    const pem = read(file)
    parsed(file, 'CA certificate', () => new X509Certificate(pem))
    return pem
  })
}

function read(file: string): string {
  try {
    return readFileSync(file, 'utf8')
  } catch (error) {
    throw new MeshError('invalid', `cannot read ${file}: ${messageOf(error)}`, { cause: error })
  }
}

function parsed<T>(file: string, what: string, parse: () => T): T {
  try {
    return parse()
  } catch (error) {
    throw new MeshError('invalid', `${file} holds no ${what} in PEM (${messageOf(error)})`, { cause: error })
  }
}

/** Skips directories such as `..data`, in which Kubernetes keeps the targets of a volume's links. */
function filesBelow(directory: string): string[] {
  try {
    return readdirSync(directory)
      .sort()
      .map(name => join(directory, name))
      .flatMap(path => (statSync(path).isDirectory() ? (basename(path).startsWith('..') ? [] : filesBelow(path)) : [path]))
  } catch (error) {
    throw new MeshError('invalid', `cannot read ${directory}: ${messageOf(error)}`, { cause: error })
  }
}

export function versionOfTlsFiles({ pair, authorities }: Pick<ListenerTls, 'pair' | 'authorities'>): Promise<string> {
  const paths = [pair?.certFile, pair?.keyFile].filter(path => path !== undefined)
  try {
    if (authorities) paths.push(...('file' in authorities ? [authorities.file] : filesBelow(authorities.directory)))
  } catch {
    paths.push('the directory cannot be read')
  }
  return versionOfFiles(paths)
}
