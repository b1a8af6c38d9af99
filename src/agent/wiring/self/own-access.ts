/**
 * Gives the OS user who runs the agent access to it. With `secure = true`, the agent stores a management token in its data_dir. It also
 * writes the connection details for that user's programs into the user's home directory (lib/host/own-agents.ts).
 */
import { randomUUID } from 'node:crypto'
import { chmodSync, existsSync, readFileSync } from 'node:fs'
import { homedir } from 'node:os'
import { join, dirname } from 'node:path'
import type { AgentAddress } from '../../../lib/net/agent-address.ts'
import type { Closing } from '../../../lib/closing.ts'
import { messageOf } from '../../../lib/errors.ts'
import type { Logger } from '../../../lib/log.ts'
import { openOwnAgentFolder, systemAgentHome } from '../../../lib/host/own-agents.ts'
import { createFiles, replaceFile } from '../../../lib/host/replace-file.ts'
import { shellWord } from '../../../lib/text/shell-word.ts'
import type { AclSettings } from '../../../mesh/acl/settings.ts'
import { isHostOfUp } from '../../../mesh/catalog/single-host.ts'
import type { AclTables } from '../../identity/acl/acl-tables.ts'
import type { ListenerAuthority } from '../../client/link/node-authority.ts'
import type { AgentConfig } from '../../config/load.ts'

const tokenFileName = 'management-token'

interface TokenContext {
  records: Pick<AclTables, 'token' | 'bootstrapped'>
  logger: Logger
}

/** Returns the settings with a management token: the configured one, else the one in the data_dir, which the first start creates. */
export function withManagementToken(settings: AclSettings, dataDir: string | undefined, cluster: TokenContext): AclSettings {
  if (settings.tokens.initialManagement) return settings
  return { ...settings, tokens: { ...settings.tokens, initialManagement: keptToken(dataDir, cluster) } }
}

/**
 * Returns the path of the management token's file, or undefined if there is none. The file stays when `secure` is removed from the
 * configuration.
 */
export function managementTokenFile(dataDir: string | undefined): string | undefined {
  const path = join(dataDir ?? '', tokenFileName)
  return dataDir !== undefined && existsSync(path) ? path : undefined
}

/** Returns the management token that `isthmus up --join` has stored for a client agent, or undefined on any other host. */
export function joinedHostToken(config: AgentConfig): string | undefined {
  const path = config.join && isHostOfUp(config.nodeMeta) ? managementTokenFile(config.dataDir) : undefined
  return path && readFileSync(path, 'utf8').trim()
}

/** Reads or creates the token file. A token that the cluster no longer has is replaced, because it may have been deleted after a leak. */
function keptToken(dataDir: string | undefined, { records, logger }: TokenContext): string {
  const token = randomUUID()
  if (dataDir === undefined) return token
  const path = join(dataDir, tokenFileName)
  try {
    createFiles([{ path, content: `${token}\n`, mode: 0o600 }])
    return token
  } catch (error) {
    if ((error as NodeJS.ErrnoException).code !== 'EEXIST') throw error
  }
  const kept = readFileSync(path, 'utf8').trim()
  if (records.bootstrapped() === undefined || records.token(kept)) return kept
  replaceFile(path, `${token}\n`, 0o600)
  logger.warn({ path }, 'the cluster no longer has the management token of this server; the file has a new one')
  return token
}

interface Parts {
  ca: ListenerAuthority
  api: { httpUrl: string; httpsUrl: string | undefined }
  managementToken: string | undefined
  logger: Logger
  home: string | undefined
}

/** Returns how programs of this user reach the agent. With `secure = true`, also writes the files by which they discover it. */
export function openOwnAccess(config: AgentConfig, parts: Parts, closing: Closing): AgentAddress {
  const { httpUrl, httpsUrl } = parts.api
  const { authorities, verifyIncoming } = config.tls.https
  const pair = verifyIncoming ? config.tls.https.pair : undefined
  const caFile = authorities && 'file' in authorities ? authorities.file : undefined
  const caPath = authorities && 'directory' in authorities ? authorities.directory : undefined
  if (config.secure === undefined && httpsUrl === undefined && managementTokenFile(config.dataDir))
    parts.logger.warn(
      'this agent ran with --secure before, and now serves plain HTTP, so its proxies cannot connect: add --secure unless that is intended',
    )
  if (httpsUrl === undefined || (!config.secure && httpUrl !== '')) return { url: httpUrl }
  const tls = { caFile, caPath, ...pair }
  const { ca } = parts
  if (!config.secure) return { url: httpsUrl, tls }
  const url = localUrl(httpsUrl)
  const token = joinedHostToken(config) ?? parts.managementToken ?? ''
  const sharedCa = config.dataDir === undefined ? undefined : join(config.dataDir, 'ca.pem')
  // Under systemd the proxies are other users, who cannot enter the data_dir.
  const unitHome = process.env['RUNTIME_DIRECTORY'] === systemAgentHome ? systemAgentHome : undefined
  const writeShared = () => {
    for (const path of [sharedCa, unitHome && join(unitHome, 'ca.pem')])
      if (path) writeSharedCa(path, authoritiesOf(ca, caFile), parts.logger)
  }
  writeShared()
  let known = rootsOf(ca)
  const onRootsChanged = () => {
    writeShared()
    const isNew = rootsOf(ca).some(root => !known.includes(root))
    known = rootsOf(ca)
    if (isNew) parts.logger.warn({ path: sharedCa }, 'the cluster has a new root: replace every copy of ca.pem')
  }
  closing.keep(ca.onRootsChanged(onRootsChanged))
  try {
    const servedFile = config.tls.https.pair?.certFile
    const hostDirectory = config.dataDir && isHostOfUp(config.nodeMeta) ? dirname(config.dataDir) : undefined
    const description = { url, httpUrl: localUrl(httpUrl), token, pair, servedFile, hostDirectory, ca: authoritiesOf(ca, caFile) }
    const folder = openOwnAgentFolder(unitHome ?? parts.home ?? homedir(), description)
    const roots = ca.onRootsChanged(() => folder.writeCa(authoritiesOf(ca, caFile)))
    closing.keep(roots)
    closing.keep(folder, each => each.remove())
    return { url, tokenFile: folder.tokenFile, tls: { ...tls, caFile: folder.caFile } }
  } catch (error) {
    const flags = sharedCa === undefined ? '' : ` --ca-file ${shellWord(sharedCa)}`
    parts.logger.warn(
      { error: messageOf(error) },
      `programs of this user cannot discover the agent automatically: its home directory cannot be written; give them a token and --http-addr ${url}${flags}`,
    )
    return { url, token, tls: { ...tls, caFile: sharedCa ?? caFile } }
  }
}

/** Writes the CA file for other users and hosts, next to the management token. A failure, as on a full disk, does not stop the agent. */
function writeSharedCa(path: string, pem: string, logger: Logger): void {
  try {
    if (!existsSync(path) || readFileSync(path, 'utf8') !== `${pem}\n`) replaceFile(path, `${pem}\n`, 0o644)
    // The certificate is public, whatever the umask is.
    chmodSync(path, 0o644)
  } catch (error) {
    logger.warn(
      { error: messageOf(error), path },
      'cannot write the CA for clients; those of other users may not be able to verify the agent',
    )
  }
}

/** Replaces a wildcard address in a URL by loopback. */
function localUrl(url: string): string {
  return url.replace(/\/\/(?:0\.0\.0\.0|\[::\]):/, '//127.0.0.1:')
}

function rootsOf(ca: Pick<ListenerAuthority, 'roots'>): string[] {
  return ca.roots().value.roots.map(root => root.rootCert)
}

function authoritiesOf(ca: Pick<ListenerAuthority, 'roots'>, caFile: string | undefined): string {
  const own = rootsOf(ca)
  return [...(caFile === undefined ? [] : [readFileSync(caFile, 'utf8')]), ...own].map(pem => pem.trimEnd()).join('\n')
}
