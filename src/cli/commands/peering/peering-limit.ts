/** `isthmus peering limit`: edits `PeerLimits` in the mesh config entry. */
import { InvalidArgumentError, type Command } from 'commander'
import { doing } from '../../../api-client/errors.ts'
import { decode } from '../../../lib/shape.ts'
import { envoyQuotaNote } from '../../../mesh/config/envoy-limits.ts'
import { PeerLimit, quotaText } from '../../../mesh/config/quotas.ts'
import { agentCommand, say, wholeNumber } from '../../command.ts'
import type { CliContext } from '../../context.ts'
import { editEntry } from '../../edit-entry.ts'
import { KnownNames, printNotes } from '../../known-names.ts'
import { quotaOf, withQuotaFlags, type QuotaFlags } from '../../quota-flags.ts'

interface Flags extends QuotaFlags {
  name: string
  connections?: number
  bandwidth?: number
}

export function registerPeeringLimit(peering: Command, context: CliContext): void {
  const command = agentCommand<Flags>(peering, 'limit', 'Limit all callers of a peer together', context, async ({ client, flags }) => {
    const Peer = flags.name.toLowerCase()
    const members = { ...quotaOf(flags), MaxConnections: flags.connections, BytesPerSecond: flags.bandwidth }
    const given = Object.entries(members).filter(([, value]) => value !== undefined)
    let text = ''
    const editing = editEntry<{ PeerLimits: { Peer: string }[] }>(client, 'mesh', 'mesh', ({ PeerLimits = [] }) => {
      const limit = { ...PeerLimits.find(each => each.Peer === Peer), ...Object.fromEntries(given), Peer }
      const decoded = decode(PeerLimit, limit)
      text = decoded.ok ? quotaText(decoded.value) : ''
      const isUnlimited = decoded.ok && text === '' && !flags.burst
      return given.length === 0
        ? undefined
        : { PeerLimits: [...PeerLimits.filter(each => each.Peer !== Peer), ...(isUnlimited ? [] : [limit])] }
    })
    await doing('limiting the peer', editing)
    say(context, `Limits of ${Peer}: ${text || 'none of its own'}`)
    printNotes(context, [...(text ? [envoyQuotaNote] : []), ...(await new KnownNames(client).peeringNotes(Peer === '*' ? [] : [Peer]))])
  }).requiredOption('--name <name>', "name of the peering, or '*' for each peer without limits of its own")
  withQuotaFlags(command)
    .option('--connections <number>', 'open connections at each mesh gateway; 0 for no limit', wholeNumber)
    .option('--bandwidth <rate>', 'in each direction at each mesh gateway: 10MB/s or 100Mbit/s; 0 for no limit', parseBandwidth)
}

function parseBandwidth(text: string): number {
  if (text === '0') return 0
  const [, amount, prefix = '', binary, unit] = /^(\d{1,6}(?:\.\d+)?)([kKMG])(i)?(B|bit|bps)(?:\/s)?$/.exec(text) ?? []
  if (amount === undefined) throw new InvalidArgumentError('write a bandwidth such as 10MB/s or 100Mbit/s.')
  return Math.ceil((Number(amount) * (binary ? 1024 : 1000) ** ' KMG'.indexOf(prefix.toUpperCase())) / (unit === 'B' ? 1 : 8))
}
