/**
 * Saves or restores the data of a server that is stopped. Neither the HTTP API nor DNS nor the port for other hosts is opened: no write follows the
 * backup, and no proxy sees the empty cluster before the restore.
 */
import { createHash } from 'node:crypto'
import { existsSync, mkdtempSync, renameSync, rmSync } from 'node:fs'
import { basename, join } from 'node:path'
import { buffer } from 'node:stream/consumers'
import { type AdviceText, plainText } from '../lib/text/advice.ts'
import { MeshError } from '../lib/errors.ts'
import { openAgentLog } from './wiring/telemetry/agent-log.ts'
import { wireAgent } from './server-agent.ts'
import { watchFiles } from './operations/access/restored-files.ts'
import { readArchive, withKey } from './state/backup/archive-with-key.ts'
import type { Backup } from './state/backup/backup.ts'
import { checkConsulData } from './config/consul-data.ts'
import { loadConfig, type AgentConfig, type ConfigSources } from './config/load.ts'
import { hasOwnData, sharesStore } from './config/own-data.ts'
import { readKeyFile } from './state/store/cluster-key.ts'
import { watchOfflineRestore } from './operations/access/restore.ts'
import { commitCountFileOf } from './state/store/commit-count.ts'
import { Seal } from './state/store/seal.ts'
import { isDamage } from './state/store/store-guard.ts'
import type { ServerParts } from './apis/http/parts.ts'

/** Saves a backup. The archive contains the cluster key. */
export function saveOffline(sources: ConfigSources): Promise<{ archive: Buffer; revision: number }> {
  const config = loadConfig(sources)
  if (!config.join && !hasOwnData(config.dataDir) && !sharesStore(config.dataDir)) {
    throw new MeshError('invalid', `data_dir ${config.dataDir ?? '(none)'} holds no cluster; give the configuration of the server`)
  }
  return withBackup(config, async backup => {
    const { archive, revision } = await backup.save()
    return { archive: await withKey(await readArchive(await buffer(archive)), readKeyFile(backup.key.file)!, Date.now()), revision }
  })
}

/** Restores a backup. Returns notes on what was not restored, and on access that the restore grants again. */
export async function restoreOffline(sources: ConfigSources, archive: Buffer, withDeleted = false): Promise<string[]> {
  // Validate the archive first, so that a damaged file does not leave an empty cluster behind.
  await readArchive(archive)
  const config = loadConfig(sources)
  const restore = (savesReplaced: boolean) =>
    withBackup(config, async (backup, parts) => {
      const [returned, ofFiles] = [watchOfflineRestore(parts), await watchFiles(parts)]
      const keyProof = new Seal(readKeyFile(backup.key.file)!).prove(createHash('sha256').update(archive).digest())
      const replaced: AdviceText[] = []
      const onSaved = savesReplaced ? (note: AdviceText) => replaced.push(note) : undefined
      const notes = await backup.restore([archive], { keyProof, isManagement: true, withDeleted, onSaved })
      return [...notes, ...(await returned()), ...(await ofFiles()), ...replaced].map(plainText)
    })
  try {
    return await restore(hasOwnData(config.dataDir) || config.etcd !== undefined)
  } catch (error) {
    if (!isDamage(error)) throw error
    return inPlaceOfDamaged(config.dataDir!, () => restore(false))
  }
}

/**
 * Moves a damaged store aside and runs `restore`. If the restore fails, the damaged store is moved back, so that the next start does not
 * find an empty cluster.
 */
async function inPlaceOfDamaged(dataDir: string, restore: () => Promise<string[]>): Promise<string[]> {
  const aside = mkdtempSync(join(dataDir, 'store-damaged-'))
  const paths = [join(dataDir, 'store'), commitCountFileOf(dataDir)]
  const moves = paths.filter(existsSync).map(path => [path, join(aside, basename(path))] as const)
  for (const [from, to] of moves) renameSync(from, to)
  try {
    return [...(await restore()), `The damaged store was moved to ${aside}; delete it when you no longer need it.`]
  } catch (error) {
    for (const path of paths) rmSync(path, { recursive: true, force: true })
    for (const [to, from] of moves) renameSync(from, to)
    rmSync(aside, { recursive: true })
    throw error
  }
}

async function withBackup<T>(config: AgentConfig, work: (backup: Backup, parts: ServerParts) => Promise<T>): Promise<T> {
  if (config.join) throw new MeshError('invalid', 'a client agent has no data of the cluster; run this on a server')
  checkConsulData(config.dataDir, 'server')
  const log = openAgentLog(config)
  // Keep the process alive during `work`: the agent's own timers and sockets do not.
  const alive = setInterval(() => {}, 2 ** 30)
  try {
    const { parts, closing } = await wireAgent(config, { logger: log.logger })
    return await work(parts.backup, parts).finally(() => closing.close())
  } finally {
    clearInterval(alive)
    log.close()
  }
}
