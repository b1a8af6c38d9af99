/** Prints the revocations below the lists of `isthmus share` and `isthmus import`. */
import { commandLine } from '../../../lib/text/advice.ts'
import { visible } from '../../../lib/text/escaped-text.ts'
import { type RevocationRow, revocationsPath } from '../../../wire/sharing/revocations.ts'
import { type AgentCall, say, table } from '../../command.ts'

export async function printRevocations(
  { client, context, sameAgent }: AgentCall,
  isWanted: (row: RevocationRow) => boolean,
): Promise<void> {
  const { status, body } = await client.call('GET', revocationsPath, {}, [403, 404])
  const rows = status === 200 ? client.parse(body).filter(isWanted) : []
  if (rows.length === 0) return
  const cells = rows.map(row => [row.Text, row.By ?? '-', row.At ?? '-', `${commandLine(row.Command)}${sameAgent}`].map(visible))
  say(context, `\n${table([['Revoked', 'By', 'At', 'To lift'], ...cells])}`)
}
