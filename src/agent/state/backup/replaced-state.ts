/** Stores the backup that a restore makes of the state which it replaces, and deletes the oldest of those files. */
import { mkdir, readdir, rm, statfs } from 'node:fs/promises'
import { join } from 'node:path'
import { replaceSecretFile, syncFileState } from '../../../lib/host/replace-file.ts'

const keptFiles = 3
const prefix = 'before-restore-'

export async function freeBytesIn(directory: string): Promise<number> {
  const { bavail, bsize } = await statfs(directory)
  return bavail * bsize
}

/** Returns the file's path. Throws if the file would leave less than `reservedBytes` of its disk. */
export async function saveReplacedState(dataDir: string, archive: Buffer, nowMs: number, reservedBytes: number): Promise<string> {
  if ((await freeBytesIn(dataDir)) < archive.length + reservedBytes) throw new Error(`the disk of ${dataDir} has too little space`)
  const directory = join(dataDir, 'backups')
  const file = `${prefix}${new Date(nowMs).toISOString().replaceAll(':', '')}.snap`
  await mkdir(directory, { recursive: true, mode: 0o700 })
  await replaceSecretFile(join(directory, file), archive)
  await syncFileState(join(directory, file))
  const others = (await readdir(directory)).filter(name => name.startsWith(prefix) && name !== file)
  for (const name of others.sort().slice(0, 1 - keptFiles)) await rm(join(directory, name))
  return join(directory, file)
}
