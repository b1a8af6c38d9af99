/** Merges the items of all files. A conflict holds back only the items that it concerns, so that it blocks no withdrawal. */
import { createHash } from 'node:crypto'
import { nameKey } from '../../../mesh/names/service-name.ts'
import { shareKey } from '../../../mesh/apply/applied-files.ts'
import type { AppSettings, ListedFile, ListedImport, ListedShare } from '../../../wire/sharing/apply.ts'
import { portOf } from './access-file.ts'

interface Place {
  file: string
  line: number
}

export interface AppItem extends Place {
  name: string
  settings: AppSettings
  flags: string
  digest: string
}

export interface ShareItem extends ListedShare, Place {
  key: string
  app: string
}

export type ImportItem = ListedImport & Place

export interface ListedItems {
  /** By name: the apps for which a file lists settings. */
  apps: Map<string, AppItem>
  /** By `shareKey`. */
  shares: Map<string, ShareItem>
  /** By `SERVICE@PEER`. */
  imports: Map<string, ImportItem>
  /** The keys of all of these, and of the items in conflict, which must be neither changed nor withdrawn. */
  keys: Set<string>
  conflicts: string[]
}

/** `appliedDigest` returns the digest of an app's settings as they were last applied. */
export function listedItems(files: readonly ListedFile[], appliedDigest: (app: string) => string | undefined): ListedItems {
  const conflicts: string[] = []
  /** Returns the items that have their name to themselves, or whose duplicates all agree. */
  function undisputed<Item extends Place>(items: Item[], nameOf: (item: Item) => string, agree?: (a: Item, b: Item) => boolean): Item[] {
    return [...Map.groupBy(items, nameOf)].flatMap(([name, [first, ...rest]]) => {
      const other = rest.find(each => !agree?.(first!, each))
      if (!other) return first!
      const places = `${first!.file}:${first!.line} and ${other.file}:${other.line}`
      conflicts.push(`${places} both list ${name}, so its last state stays. ${agree ? 'Make them equal, or keep' : 'Keep'} only one.`)
      return []
    })
  }

  const listed = files.flatMap(({ path: file, apps }) =>
    apps.map(({ name, settings, ...app }) => ({ ...app, name: nameKey(name), file, settings, digest: settings && digestOf(settings) })),
  )
  const withSettings = listed.filter((each): each is typeof each & AppItem => each.settings !== undefined)
  const agreed = undisputed(
    withSettings,
    each => `an address or settings of ${each.name}`,
    (a, b) => a.digest === b.digest,
  )
  const apps = new Map(agreed.map(each => [each.name, each]))
  // Terms that were written for another address must not apply to the present one.
  const shares = listed
    .filter(({ name, digest }) => digest === undefined || apps.has(name) || digest === appliedDigest(name))
    .flatMap(({ name: app, file, shares: own }) => own.map(each => ({ ...each, key: shareKey(app, each.caller), app, file })))
  const imports = files.flatMap(({ path: file, imports: own }) => own.map(each => ({ ...each, file })))
  const distinctImports = undisputed(
    undisputed(imports, each => `the import of ${each.target}`),
    portOf,
  )
  return {
    apps,
    shares: new Map(undisputed(shares, each => `${each.app} for ${each.caller}`).map(each => [each.key, each])),
    imports: new Map(distinctImports.map(each => [each.target, each])),
    keys: new Set([
      ...listed.flatMap(app => [app.name, ...app.shares.map(each => shareKey(app.name, each.caller))]),
      ...imports.map(each => each.target),
    ]),
    conflicts,
  }
}

/** Records of format 8 have this digest too, so the order of the fields must stay. */
function digestOf({ URL, CA, ServerName, HostHeader, SourceAddress, ForwardCerts }: AppSettings): string {
  return createHash('sha256').update(JSON.stringify({ URL, CA, ServerName, HostHeader, SourceAddress, ForwardCerts })).digest('base64url')
}
