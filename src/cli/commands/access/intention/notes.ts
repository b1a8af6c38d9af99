/**
 * Prints notes on what a list of intentions does not show: audit mode and L7 permissions. The notes go to standard error, so that standard
 * output stays the same as Consul's for scripts.
 */
import { shellWord } from '../../../../lib/text/shell-word.ts'
import { auditMeta, auditNote } from '../../../../mesh/authorization/intention-sources.ts'
import { isSameName } from '../../../../mesh/names/service-name.ts'
import type { AgentCall } from '../../../command.ts'

/**
 * Prints the notes for the service-intentions entries of `destinations` and of `*`, or for all entries if `destinations` is omitted. Prints
 * nothing if the entries cannot be read.
 */
export async function printIntentionNotes({ client, context, sameAgent }: AgentCall, destinations?: readonly string[]): Promise<void> {
  const entries = await client.json('GET', '/v1/config/service-intentions').catch(() => [])
  for (const { Name, Meta, Sources } of entries) {
    if (destinations && Name !== '*' && !destinations.some(each => isSameName(each, Name))) continue
    if (Meta?.[auditMeta] === 'true') context.stderr.write(`Warning: ${auditNote(Name)}.\n`)
    if (destinations && Sources?.some(each => each.Permissions?.length)) {
      const command = `isthmus config read -kind service-intentions -name ${shellWord(Name)}${sameAgent}`
      context.stderr.write(`Callers with permissions may send some requests. To see which: ${command}\n`)
    }
  }
}
