/**
 * Lists what the files of this host will open after a restore, beyond what the backup allows. An emptied host has no history of the
 * revocations after the backup, so only the operator can know them.
 */
import { type AdviceText, commandsIn, isthmus, plainText, withCommands } from '../../../lib/text/advice.ts'
import { visible } from '../../../lib/text/escaped-text.ts'
import { hostService } from '../../../mesh/catalog/single-host.ts'
import { isSameName } from '../../../mesh/names/service-name.ts'
import { Applied, type AppliedEntry } from '../../../mesh/apply/applied-files.ts'
import { type OpenItems, storedImport } from '../../../mesh/apply/open-items.ts'
import type { AppliedFiles } from '../../state/catalog/applied-files.ts'
import type { Tables } from '../../state/catalog/tables/tables.ts'
import { openItems } from '../../mesh/sharing/open-items.ts'
import type { Step } from '../apply/steps.ts'

interface Cluster {
  tables: Tables
  appliedFiles: AppliedFiles
  config: { nodeName: string; datacenter: string }
}

/** Call this before the restore, and the returned function afterwards. */
export async function watchFiles({ tables, appliedFiles, config }: Cluster): Promise<() => Promise<AdviceText[]>> {
  const isOwn = ({ node }: AppliedEntry) => isSameName(node, config.nodeName)
  const read = async () => ({ open: await openItems(tables, config.datacenter), records: await appliedFiles.list() })
  const before = await read()
  return async () => {
    const { open, records } = await read()
    const [own, others] = [records.find(isOwn), records.filter(each => !isOwn(each))]
    const unknown = others.filter(({ node, isRemoved }) => !isRemoved && !before.records.some(each => each.node === node))
    const notes = unknown.map(
      ({ node, applied }) =>
        `${node} applies ${visible(applied.file)}, which may open within seconds what was revoked after the backup. Review the files there.`,
    )
    const path = before.records.find(isOwn)?.applied.file || own?.applied.file
    if (!path) return notes
    const [{ readListing }, { plan }] = await Promise.all([import('../apply/read-files.ts'), import('../apply/plan.ts')])
    const listing = await readListing(path)
    if (listing.error !== undefined)
      return [
        ...notes,
        `The files at ${visible(path)} cannot be read yet. They may open what was revoked after the backup, so review them.`,
      ]
    const { steps } = plan({ node: config.nodeName, listing, applied: own?.applied ?? Applied.parse({}), others, open, nowMs: Date.now() })
    return [...notes, ...steps.flatMap(step => openedBy(step, [before.open, open]))]
  }
}

/** Describes what a step opens that is closed in all of `states`. */
function openedBy(step: Step, states: readonly OpenItems[]): AdviceText[] {
  const line = (what: string, file: string, command: AdviceText) =>
    withCommands(
      visible(
        `Open again: ${what}, because ${file} lists it; the backup does not allow it. If it was revoked since, remove it from the file, and run: ${plainText(command)}`,
      ),
      commandsIn(command),
    )
  if (step.kind === 'share') {
    const { key, app, caller, file } = step.item
    if (states.some(each => each.shares[key]?.isOpen)) return []
    return [line(`${caller} may call ${app}`, file, isthmus`unshare ${app} --with ${caller}`)]
  }
  if (step.kind !== 'import') return []
  const { target, terms, file } = step.item
  return [...new Set([...step.callers, ...(terms.listen ? [hostService] : [])])]
    .filter(caller => !states.some(each => storedImport(each, target, terms)?.callers.includes(caller)))
    .map(caller => line(`${caller} may call ${target}`, file, isthmus`unimport ${target} --for ${caller}`))
}
