/** Builds the notes that `isthmus config write` prints for intentions and exports: the rules that the write removed, and likely typos. */
import { listed } from '../../../../lib/text/listed.ts'
import { nameKey, shown } from '../../../../mesh/names/service-name.ts'
import { apiPath } from '../../../../api-client/api-path.ts'
import type { AgentClient } from '../../../../api-client/client.ts'
import type { EntryJson } from '../../../../wire/api/config.ts'
import type { KnownNames } from '../../../known-names.ts'
import { groupCallerText } from '../../access/intention/group-callers.ts'

/** An intention, or the export of a service to one peer, partition or sameness group. */
interface Rule {
  /** Identifies the rule across writes. An intention keeps its key when only its action changes. */
  key: string
  text: string
  /** The local services that the rule names. */
  services: string[]
  peer: string | undefined
}

const maxListed = 20

/** Reads the rules of the service-intentions and exported-services entries among these `KIND/NAME`. It omits those that it cannot read. */
export async function storedRules(client: AgentClient, labels: readonly string[]): Promise<Map<string, Rule[]>> {
  const found = new Map<string, Rule[]>()
  for (const kind of ['service-intentions', 'exported-services'] as const) {
    const names = labels.flatMap(label => (label.startsWith(`${kind}/`) ? label.slice(kind.length + 1) : []))
    if (names.length === 0) continue
    const reading =
      names.length === 1 ? client.json('GET', apiPath(`/v1/config/${kind}/:name`, names[0]!)) : client.json('GET', `/v1/config/${kind}`)
    const byKey = new Map([await reading.catch(() => [])].flat().map(entry => [nameKey(entry.Name), entry]))
    for (const name of names) {
      const entry = byKey.get(nameKey(name))
      if (entry) found.set(`${kind}/${name}`, entry.Kind === 'service-intentions' ? intentionsOf(entry) : exportsOf(entry))
    }
  }
  return found
}

/** Returns the notes for one write. Only new rules are checked for unknown names, so that writing the same file again repeats no note. */
export async function writtenEntryNotes(label: string, before: Rule[], after: Rule[], known: KnownNames): Promise<string[]> {
  const removed = without(before, after).map(({ text }) => text)
  const added = without(after, before)
  return [
    ...(removed.length === 0 ? [] : [`${label} was replaced as a whole, which removed: ${listed(removed, maxListed)}`]),
    ...(await known.serviceNotes(
      added.flatMap(({ services }) => services),
      { onlyTypos: true },
    )),
    ...(await known.peeringNotes(added.flatMap(({ peer }) => peer ?? []))),
  ]
}

function without(rules: Rule[], others: Rule[]): Rule[] {
  const keys = new Set(others.map(({ key }) => key))
  return rules.filter(({ key }) => !keys.has(key))
}

function intentionsOf({ Name: destination, Sources }: EntryJson<'service-intentions'>): Rule[] {
  return (Sources ?? []).map(({ Name, Peer, Partition, SamenessGroup, Action }) => {
    const source = SamenessGroup
      ? groupCallerText(SamenessGroup, Name)
      : shown({ service: Name, peer: Peer ?? '', partition: Peer ? undefined : Partition })
    const text = `${source} => ${destination} (${Action || 'permissions'})`
    const services = Peer || Partition || SamenessGroup ? [destination] : [Name, destination]
    return { key: nameKey(source), text, services, peer: Peer || undefined }
  })
}

function exportsOf({ Services }: EntryJson<'exported-services'>): Rule[] {
  return (Services ?? []).flatMap(({ Name, Consumers }) =>
    (Consumers ?? []).flatMap(({ Peer, Partition, SamenessGroup }) => {
      const text = `${Name} to ${Peer || (Partition ? `the partition ${Partition}` : `the sameness group ${SamenessGroup}`)}`
      return Peer || Partition || SamenessGroup ? [{ key: nameKey(text), text, services: [Name], peer: Peer || undefined }] : []
    }),
  )
}
