/** The operation `unimport`: withdraws imports, and closes the ports of all hosts that lead to them (agent/operations/apps/README.md). */
import type { ImportedServices } from '../../../mesh/config/imported-services.ts'
import type { Call } from '../../../mesh/revocation/revocation.ts'
import { revokedImports } from '../../../mesh/access/revoked-imports.ts'
import type { ChangeView } from '../../state/catalog/entries/change-view.ts'
import { storedEntriesOf } from '../../state/catalog/entries/changed-tables.ts'
import { storedImports } from '../../state/catalog/tables/stored-imports.ts'
import {
  type ImportedCall,
  type Withdrawal,
  closesPorts,
  demandListed,
  isNamed,
  stillAllowed,
  unimport,
} from '../../../mesh/access/unimport.ts'
import { portTarget } from '../../../mesh/catalog/managed-service.ts'
import type { Upstream } from '../../../mesh/catalog/service.ts'
import { hostService } from '../../../mesh/catalog/single-host.ts'
import { isSameName } from '../../../mesh/names/service-name.ts'
import type { Difference } from '../../../mesh/sharing/differences.ts'
import { portStatement } from '../../../mesh/sharing/import-items.ts'
import type { ConfigEntries } from '../../state/catalog/entries/config-entries.ts'
import { managedSidecars, putPending } from '../../state/catalog/pending-changes.ts'
import type { PortOwners } from '../../state/catalog/port-owners.ts'
import type { Tables } from '../../state/catalog/tables/tables.ts'
import type { AppliedFiles } from '../../state/catalog/applied-files.ts'
import { revokeInFiles } from './listed-by-files.ts'
import { type ImportOutcome, ImportWriter } from './import-writer.ts'

export interface Unimport {
  withdrawals: readonly Withdrawal[]
  /** Refuses the request if it names something that the imports do not list. */
  mustBeListed?: boolean | undefined
  isDryRun?: boolean | undefined
  /** Gets each part of the change before it is stored, and may throw to refuse it. */
  review?: ((differences: Difference[], closed?: ClosedPort[]) => void) | undefined
}

export interface Unimported extends ImportOutcome {
  closed: ClosedPort[]
  /** The named calls that a wider import still allows. */
  stillAllowed: ImportedCall[]
  notes: string[]
}

export interface ClosedPort {
  node: string
  port: Upstream
}

/** etcd allows 128 conditions in a transaction, so the ports of further hosts follow in another one. */
const maxNodes = 50

/** Each peer has one transaction, which withdraws its imports and closes its ports. */
export async function unimportServices(
  { withdrawals, mustBeListed, isDryRun, review }: Unimport,
  parts: { tables: Tables; configEntries: ConfigEntries; portOwners: PortOwners; appliedFiles?: AppliedFiles },
): Promise<Unimported> {
  const { tables, configEntries, portOwners } = parts
  const inFiles = await revokeInFiles(
    { matches: call => withdrawals.some(each => covers(each, call)), reviewDifferences: review, isDryRun },
    parts,
  )
  const before = tables.configEntries('imported-services').value
  const storedBefore = storedImports(tables)
  const known = {
    isPeer: (name: string) => tables.peering(name).value !== undefined,
    ports: (withdrawal: Withdrawal) => portsOf(withdrawal, tables).map(each => each.port.destinationName),
  }
  const isInFiles = ({ peer }: Withdrawal) => inFiles.differences.some(each => each.Peer === peer)
  if (mustBeListed) for (const each of withdrawals) if (!isInFiles(each)) demandListed(before, each, known)

  const writer = new ImportWriter(configEntries, isDryRun)
  const closed: ClosedPort[] = []
  const withdraw = async (withdrawal: Withdrawal): Promise<void> => {
    let hosts: [node: string, ports: ClosedPort[]][] = []
    const alongside = () => {
      hosts = [...Map.groupBy(portsOf(withdrawal, tables), each => each.node)]
      const writes = hosts
        .slice(0, maxNodes)
        .map(([node, ports]) => putPending(node, { service: hostService, closedPorts: ports.map(each => portTarget(each.port)) }, tables))
      return { ops: writes.flatMap(each => each.ops), compare: writes.flatMap(each => each.compare) }
    }
    const reviewWithPorts = review && ((changes: Difference[]) => review(changes, portsOf(withdrawal, tables)))
    const revise = (edited: readonly ImportedServices[], { revocations }: ChangeView) => ({
      revokes: revokedImports(withdrawal, { stored: storedEntriesOf(tables, ''), edited, revocations }),
    })
    await writer.store(stored => unimport(stored, withdrawal), { alongside, review: reviewWithPorts, revise })
    const ports = (isDryRun ? hosts : hosts.slice(0, maxNodes)).flatMap(([, ofHost]) => ofHost)
    closed.push(...ports)
    if (isDryRun) return
    for (const { port } of ports) await portOwners.record(port)
    if (hosts.length > maxNodes) await withdraw(withdrawal)
  }
  for (const each of withdrawals) await withdraw(each)
  const { differences, entries } = writer.outcome
  const allowed = stillAllowed(storedBefore, withdrawals)
  return { differences: [...differences, ...inFiles.differences], entries, closed, stillAllowed: allowed, notes: inFiles.notes }
}

function covers(withdrawal: Withdrawal, { kind, service, peer, caller }: Call): boolean {
  const { callers, hosts } = withdrawal
  return kind === 'import' && withdrawal.peer === peer && isNamed(withdrawal, service) && (callers?.includes(caller) ?? !hosts)
}

function portsOf(withdrawal: Withdrawal, tables: Tables): ClosedPort[] {
  if (!closesPorts(withdrawal)) return []
  return managedSidecars(hostService, tables).flatMap(({ node: { node }, service }) =>
    (service.proxy.upstreams ?? []).flatMap(port =>
      port.destinationPeer === withdrawal.peer && isNamed(withdrawal, port.destinationName) ? { node, port } : [],
    ),
  )
}

/** `askedNode` is the node of the agent that got the request. */
export function closedPortDiff(closed: readonly ClosedPort[], askedNode: string): Difference[] {
  return closed.map(({ node, port }) => ({ Action: 'remove', ...portStatement(port, isSameName(node, askedNode) ? undefined : node) }))
}
