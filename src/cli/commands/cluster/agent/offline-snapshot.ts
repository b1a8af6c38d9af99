/** `isthmus agent --save-snapshot` and `--restore-snapshot`: back up or restore the data of a stopped server, and exit. */
import type { ConfigSources } from '../../../../agent/config/load.ts'
import { restoreOffline, saveOffline } from '../../../../agent/offline-backup.ts'
import { replaceFile } from '../../../../lib/host/replace-file.ts'
import { readFile } from '../../../../lib/host/user-input.ts'
import { say } from '../../../command.ts'
import type { CliContext } from '../../../context.ts'

export async function saveSnapshot(sources: ConfigSources, file: string, context: CliContext): Promise<void> {
  const { archive, revision } = await saveOffline(sources)
  replaceFile(file, archive, 0o600)
  say(context, `Saved and verified snapshot to index ${revision}`)
  say(context, 'It contains the cluster key, which decrypts all secrets in it: protect it like a private key')
}

export async function restoreSnapshot(sources: ConfigSources, file: string, withDeleted: boolean, context: CliContext): Promise<void> {
  const notes = await restoreOffline(sources, readFile(file), withDeleted)
  say(context, ['Restored snapshot', ...notes].join('\n'))
}
