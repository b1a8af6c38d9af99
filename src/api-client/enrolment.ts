/**
 * Enrols a workload once with a join token, and stores its ACL token and the cluster's CA in a directory. Later starts, and other processes
 * with the same join token and directory, reuse them without needing a server.
 */
import { randomUUID, X509Certificate } from 'node:crypto'
import { existsSync, linkSync, mkdirSync, readFileSync, rmSync } from 'node:fs'
import { homedir } from 'node:os'
import { dirname, join } from 'node:path'
import { dialer } from '../lib/dial/dialer.ts'
import { messageOf } from '../lib/errors.ts'
import { replaceFile } from '../lib/host/replace-file.ts'
import { UserError } from '../lib/user-error.ts'
import { decodeJoinToken, enrolPath } from '../wire/cluster/join-token.ts'
import { AgentClient } from './client.ts'
import { doing } from './errors.ts'
import { followRoots } from './follow-roots.ts'
import type { Environment, HttpFlags } from './settings.ts'
import { readToken } from './token.ts'

interface ProxyFlags extends HttpFlags {
  cacheDir?: string
  as?: string
  port?: number
  /** Set by a command that only reads a sidecar's credentials. An enrolment of its own would use up the sidecar's file. */
  borrowsEnrolment?: boolean
}

/** Returns the flags for connecting to the cluster. Flags in `given` take precedence. */
export async function enrol(text: string, given: ProxyFlags, context: Environment): Promise<ProxyFlags> {
  const { secret, addresses, roots, partition = '', services, serverNames } = decodeJoinToken(text, 'workload')
  if (given.as !== undefined && !services!.includes(given.as))
    throw new UserError(`the enrolment file is for ${services!.join(', ')}, not for ${given.as}: correct --as, or create another file`)
  const directory = join(given.cacheDir ?? join(context.env['HOME'] || homedir(), '.isthmus'), `enrolled-${secret.split('.')[0]}`)
  const [tokenFile, caFile, accessorFile] = [join(directory, 'token'), join(directory, 'ca.pem'), join(directory, 'accessor')]
  const flags = { httpAddr: `https://${addresses[0]}`, ...(given.caPath === undefined && { caFile }), tokenFile, partition, ...given }
  const hasAlias = serverNames && (given.httpAddr ?? given.caFile ?? given.caPath) === undefined
  if (hasAlias) {
    dialer.addAlias(addresses[0]!, serverNames.DNS)
    flags.tlsServerName ??= serverNames.TLS
  }
  if (given.borrowsEnrolment) {
    if (existsSync(accessorFile)) return flags
    throw new UserError(`no sidecar has enrolled with this file in ${dirname(directory)}: start it first, or give its --cache-dir`)
  }
  if (!existsSync(accessorFile)) {
    // The token is written to a private file and then linked: if several processes start together, one wins, and none reads a half-written
    // secret.
    const own = `${tokenFile}.${randomUUID()}`
    try {
      mkdirSync(directory, { recursive: true, mode: 0o700 })
      replaceFile(caFile, roots.join('\n'), 0o644)
      replaceFile(own, `${randomUUID()}\n`, 0o600)
      linkSync(own, tokenFile)
    } catch (error) {
      if (!existsSync(tokenFile))
        throw new UserError(`cannot store the credentials in ${directory}: ${messageOf(error)}; choose a writable --cache-dir`)
    }
    rmSync(own, { force: true })
    const body = { JoinSecret: secret, SecretID: readToken(tokenFile) }
    const asking = new AgentClient({ ...flags, token: '' }, context).json('POST', enrolPath, { body })
    replaceFile(accessorFile, `${(await doing(`enrolling as ${services!.join(', ')}`, asking)).AccessorID}\n`, 0o644)
  }
  if (flags.tokenFile === tokenFile && !/^[\da-f-]{36}$/i.test(textOf(tokenFile).trim()))
    throw new UserError(`${tokenFile} is missing or damaged; remove ${directory}, and start with a new enrolment file`)
  // Use the roots from the enrolment file until the current ones are fetched.
  if (!hasCertificate(textOf(caFile))) replaceFile(caFile, roots.join('\n'), 0o644)
  const client = new AgentClient(flags, context)
  // Another server may have the address by now. This request makes the dialer notice that, before a refused certificate can fail the start.
  if (hasAlias) await client.call('GET', '/v1/status/leader', { signal: AbortSignal.timeout(2000) }).catch(() => {})
  void followRoots(() => client.endpoint, caFile, 0o644)
  // A proxy gets a cache directory, so that it can restart during a control-plane outage. A program that only makes calls gets none,
  // because it needs the current service names.
  return given.as !== undefined && given.port === undefined ? flags : { cacheDir: directory, ...flags }
}

function textOf(path: string): string {
  return existsSync(path) ? readFileSync(path, 'utf8') : ''
}

function hasCertificate(pem: string): boolean {
  try {
    return new X509Certificate(pem).raw.length > 0
  } catch {
    return false
  }
}
