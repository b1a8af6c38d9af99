/** Warns on standard error that a new intention for a local caller does not apply to a peer's service with the same name. */
import { shellWord } from '../../../../lib/text/shell-word.ts'
import { shareCommand } from '../../../../mesh/explain/entry-with-source.ts'
import { isSameName } from '../../../../mesh/names/service-name.ts'
import { apiPath } from '../../../../api-client/api-path.ts'
import type { EntryJson } from '../../../../wire/api/config.ts'
import type { AgentCall } from '../../../command.ts'

/**
 * Call this after writing an intention that allows a caller unknown in this cluster. Warns if the destination is exported to peers, because
 * the user may have meant a peer's service.
 */
export async function warnAboutPeerCallers({ client, context, sameAgent }: AgentCall, source: string, destination: string): Promise<void> {
  // A partition has at most one exported-services entry, which is named after the partition.
  const [entry] = await client.json('GET', '/v1/config/exported-services').catch(() => [])
  const rows = (entry?.Services ?? []).filter(({ Name }) => Name === '*' || isSameName(Name, destination))
  const peers = new Set(
    rows.flatMap(({ Consumers }) => (Consumers ?? []).flatMap(({ Peer, SamenessGroup }) => Peer || (SamenessGroup ? 'PEER' : []))),
  )
  if (peers.size === 0) return
  const named = `${source}@${peers.size === 1 ? [...peers][0] : 'PEER'}`
  context.stderr.write(
    `This does not apply to ${named}, a service of a peer. To allow it: ${shareCommand('allow', named, destination)}${sameAgent}\n`,
  )
}

/** Call this after denying a caller. Warns if a peer's service with the same name may still call the destination. */
export async function warnAboutPeerNamesakes(
  { client, context, sameAgent }: AgentCall,
  source: string,
  destination: string,
): Promise<void> {
  let entry: EntryJson<'service-intentions'>
  try {
    entry = await client.json('GET', apiPath('/v1/config/service-intentions/:name', destination))
  } catch {
    // Ignore the error, because the intention was written successfully.
    return
  }
  for (const { Name, Peer, SamenessGroup, Action, Permissions } of entry.Sources ?? []) {
    const mayCall = Action === 'allow' || Permissions?.some(each => each.Action === 'allow')
    if (!mayCall || !isSameName(Name, source)) continue
    if (typeof SamenessGroup === 'string')
      context.stderr.write(
        `This does not apply to ${Name} in the other members of the sameness group ${SamenessGroup}, which may still call ${destination}. To see that source: isthmus config read --kind service-intentions --name ${shellWord(destination)}${sameAgent}\n`,
      )
    if (!Peer) continue
    const named = `${Name}@${Peer}`
    context.stderr.write(
      `This does not apply to ${named}, a service of a peer, which is still allowed to call ${destination}. To deny it: ${shareCommand('deny', named, destination)}${sameAgent}\n`,
    )
  }
}
