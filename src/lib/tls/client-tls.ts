/**
 * The TLS settings of an agent's client: the files with its certificate and with the CAs that it trusts. They are read for each connection,
 * so that a renewed certificate applies without a restart.
 */
import { readdirSync, readFileSync, statSync } from 'node:fs'
import { join } from 'node:path'
import type { ConnectionOptions, SecureContextOptions } from 'node:tls'
import { MeshError, messageOf } from '../errors.ts'
import { clientContext } from './tls-trust.ts'

export interface ClientTls {
  /** CA of the agent. Default: the system roots. */
  caFile?: string | undefined
  /** Directory of CA files. `caFile` takes precedence. */
  caPath?: string | undefined
  /** Client certificate and key to present to the agent. */
  certFile?: string | undefined
  keyFile?: string | undefined
  /** Name to expect in the certificate of the agent, where it is not the host of its address. */
  serverName?: string | undefined
  /** If false, any certificate is accepted. */
  verify?: boolean | undefined
}

/** Options for a request through `httpAgent`. Fails with an error that names the file. */
export function tlsConnectionOptions({ caFile, caPath, certFile, keyFile, serverName, verify = true }: ClientTls): ConnectionOptions {
  if ((certFile === undefined) !== (keyFile === undefined)) {
    const [given, missing] = certFile === undefined ? [keyFile!, 'certificate'] : [certFile, 'key']
    throw new MeshError('invalid', `${given} is given without its ${missing}; a client certificate needs both files`)
  }
  const ca = caFile !== undefined ? [read(caFile)] : caPath !== undefined ? filesOf(caPath).map(read) : undefined
  const pair = certFile !== undefined && keyFile !== undefined ? { cert: read(certFile), key: read(keyFile) } : {}
  check(caFile ?? caPath, { ca })
  check(certFile && `${certFile} and ${keyFile}`, { ca: ca ?? [], ...pair })
  return {
    ...pair,
    ...(ca && { ca }),
    ...(serverName !== undefined && { servername: serverName }),
    rejectUnauthorized: verify,
  }
}

function check(files: string | undefined, options: SecureContextOptions): void {
  if (files === undefined) return
  try {
    clientContext(options)
  } catch (error) {
    throw new MeshError('invalid', `cannot use ${files} for TLS: ${messageOf(error)}; the files must be PEM and belong together`, {
      cause: error,
    })
  }
}

function read(file: string): Buffer {
  try {
    return readFileSync(file)
  } catch (error) {
    throw new MeshError('invalid', `Failed to read file: ${messageOf(error)}`, { cause: error })
  }
}

function filesOf(directory: string): string[] {
  try {
    return readdirSync(directory)
      .sort()
      .map(name => join(directory, name))
      .filter(path => statSync(path).isFile())
  } catch (error) {
    throw new MeshError('invalid', `Failed to read directory: ${messageOf(error)}`, { cause: error })
  }
}
