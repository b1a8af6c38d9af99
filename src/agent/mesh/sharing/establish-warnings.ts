/** Tells the operator what a redeemed token means beyond the connection: held or inherited access, or a second name for one cluster. */
import { type AdviceText, advised, isthmus } from '../../../lib/text/advice.ts'
import { listed } from '../../../lib/text/listed.ts'
import { exceptionsOf, importListsOf } from '../../../mesh/authorization/imports.ts'
import type { ImportedService } from '../../../mesh/config/imported-services.ts'
import type { TokenIssuer } from '../../../mesh/peering/peering-token.ts'
import { storedImportsOf } from '../../state/catalog/tables/stored-imports.ts'
import { shareRows } from './share-rows.ts'
import { type SharingSource, sharingView } from './sharing-view.ts'

interface Reader extends SharingSource {
  /** The tables as the reader may see them. */
  visible: Parameters<typeof shareRows>[1]
  mayReadImports: boolean
  /** Returns the command that deletes a peering, if that is not `isthmus peering delete`. */
  deletionOf?: (peer: string) => string | undefined
}

export function establishWarnings(reader: Reader, name: string, { takesOverName, otherName }: TokenIssuer): AdviceText[] {
  const deletion = (peer: string) => reader.deletionOf?.(peer) ?? isthmus`peering delete --name ${peer}`
  const warnings: AdviceText[] = []
  const peering = reader.tables.peering(name).value
  if (takesOverName || peering?.hold) {
    const access = [...inheritedShares(reader, name), ...inheritedImports(reader, name)].map(line => `  ${line}\n`).join('')
    warnings.push(
      peering?.hold
        ? advised`The name ${name} has belonged to another cluster, so the peering is held, and this access stays closed:\n${access}If the new cluster is to have it: ${isthmus`peering update --name ${name} --inherit`}; otherwise: ${deletion(name)}`
        : advised`The name ${name} has belonged to another cluster, and the new one inherits its access:\n${access}If the token was not meant for this name, run: ${deletion(name)}`,
    )
  }
  if (otherName)
    warnings.push(
      advised`This cluster is your peer ${otherName} already, so ${name} carries no calls yet. To keep the name ${otherName}, delete ${name}, and renew ${otherName} with a new token. To keep ${name} instead: ${deletion(otherName)}`,
    )
  return warnings
}

function inheritedShares(reader: Reader, peer: string): string[] {
  const view = sharingView(reader)
  const linesOf = (visible: Reader['visible']) =>
    shareRows(view, visible, [peer]).flatMap(({ Exported, State, Service, Caller, Access }) => {
      if (!Exported) return []
      const mayCall = State === 'active' || State === 'audited'
      return mayCall ? `${Caller}@${peer} may call ${Service} (${Access})` : `${Service} is exported to ${peer}`
    })
  const [lines, all] = [[...new Set(linesOf(reader.visible))], linesOf(reader.tables)]
  if (all.some(each => !lines.includes(each))) return [...lines, 'shares that this ACL token cannot read']
  return lines.length > 0 ? lines : [`nothing is shared with ${peer}`]
}

function inheritedImports(reader: Reader, peer: string): string[] {
  if (!reader.mayReadImports) return ['any imports, which this ACL token cannot read']
  const entries = storedImportsOf(peer, reader.tables)
  const lists = importListsOf(entries, peer)
  if (lists.length === 0) return [`every local service may call what ${peer} exports`]
  const describe = (items: readonly ImportedService[], verb: string) =>
    items.flatMap(({ name, callers }) => (callers.length > 0 ? `${listed(callers)} ${verb} ${name}@${peer}` : []))
  return [
    ...lists.flatMap(list => describe(list.items, 'may call')),
    ...describe(exceptionsOf(entries, peer), 'may not use the imports from all peers for'),
  ]
}
