/** Tells the operator what a redeemed token means beyond the connection: inherited access, or a second name for one cluster. */
import { type AdviceText, advised, isthmus } from '../../../../lib/text/advice.ts'
import { listed } from '../../../../lib/text/listed.ts'
import { exceptionsOf, importListsOf } from '../../../../mesh/authorization/imports.ts'
import type { ImportedService } from '../../../../mesh/config/imported-services.ts'
import { storedImportsOf } from '../../../catalog/tables/stored-imports.ts'
import type { TokenIssuer } from '../../../peering/token-issuer.ts'
import { shareRows } from '../../../sharing/share-rows.ts'
import { sharingView } from '../../../sharing/sharing-view.ts'
import { sharingSource, viewerOf } from '../../access/sharing.ts'
import type { Call } from '../../route.ts'

export function establishWarnings(call: Call, name: string, { takesOverName, otherName }: TokenIssuer): AdviceText[] {
  const warnings: AdviceText[] = []
  if (takesOverName) {
    const access = [...inheritedShares(call, name), ...inheritedImports(call, name)].map(line => `  ${line}\n`).join('')
    warnings.push(
      advised`The name ${name} has belonged to another cluster, and the new one inherits its access:\n${access}If the token was not meant for this name, run: ${isthmus`peering delete --name ${name}`}`,
    )
  }
  if (otherName)
    warnings.push(
      advised`This cluster is your peer ${otherName} already, so ${name} carries no calls yet. To keep the name ${otherName}, delete ${name}, and renew ${otherName} with a new token. To keep ${name} instead: ${isthmus`peering delete --name ${otherName}`}`,
    )
  return warnings
}

function inheritedShares(call: Call, peer: string): string[] {
  const view = sharingView(sharingSource(call))
  const linesOf = (visible: Parameters<typeof shareRows>[1]) =>
    shareRows(view, visible, [peer]).flatMap(({ Exported, State, Service, Caller, Access }) => {
      if (!Exported) return []
      const mayCall = State === 'active' || State === 'audited'
      return mayCall ? `${Caller}@${peer} may call ${Service} (${Access})` : `${Service} is exported to ${peer}`
    })
  const [lines, all] = [[...new Set(linesOf(call.agent.tables))], linesOf(call.unfiltered)]
  if (all.some(each => !lines.includes(each))) return [...lines, 'shares that this ACL token cannot read']
  return lines.length > 0 ? lines : [`nothing is shared with ${peer}`]
}

function inheritedImports(call: Call, peer: string): string[] {
  if (!viewerOf(call).allows('mesh', 'read')) return ['any imports, which this ACL token cannot read']
  const entries = storedImportsOf(peer, call.unfiltered)
  const lists = importListsOf(entries, peer)
  if (lists.length === 0) return [`every local service may call what ${peer} exports`]
  const describe = (items: readonly ImportedService[], verb: string) =>
    items.flatMap(({ name, callers }) => (callers.length > 0 ? `${listed(callers)} ${verb} ${name}@${peer}` : []))
  return [
    ...lists.flatMap(list => describe(list.items, 'may call')),
    ...describe(exceptionsOf(entries, peer), 'may not use the imports from all peers for'),
  ]
}
