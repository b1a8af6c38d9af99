/** Reads and edits the imported-services entries for `isthmus import` and `isthmus unimport`, and prints the differences. */
import { doing } from '../../api-client/errors.ts'
import { decode, encode } from '../../lib/shape.ts'
import { UserError } from '../../lib/user-error.ts'
import { hostConflict } from '../../mesh/authorization/imports.ts'
import { checkImportedServices, ImportedServices, normaliseImports } from '../../mesh/config/imported-services.ts'
import { nameKey } from '../../mesh/names/service-name.ts'
import { importDiff } from '../../mesh/sharing/import-items.ts'
import { say, type AgentCall } from '../command.ts'
import { editEntry } from '../edit-entry.ts'

export interface ImportFlags {
  for?: string[]
  host?: string[]
  listen?: string
  allowOrigin?: string[]
  allPeers?: boolean
  peer?: string[]
  dryRun?: boolean
  format: string
}

/** The services that a command names, by peer. */
export type Targets = ReadonlyMap<string, string[]>

export const unconfirmedText =
  'The change is stored, but a proxy named above has not confirmed it, so its calls may still pass. Stop that proxy.'

export function targetsOf(args: readonly string[]): Targets {
  const found = new Map<string, string[]>()
  for (const text of args.flatMap(each => each.split(','))) {
    const [, service, peer] = /^([^@]+)@([^@]+)$/.exec(text) ?? []
    if (!service || !peer) throw new UserError(`${JSON.stringify(text)} is not a service of a peer; write SERVICE@PEER, such as api@west`)
    found.set(nameKey(peer), [...(found.get(nameKey(peer)) ?? []), service])
  }
  return found
}

export class ImportEntries {
  /** The printed differences. */
  readonly diff: string[] = []
  readonly #call: AgentCall<ImportFlags>
  #all: readonly ImportedServices[]

  static async read(call: AgentCall<ImportFlags>): Promise<ImportEntries> {
    const listed = await doing('reading the imports', call.client.json<unknown[]>('GET', '/v1/config/imported-services'))
    return new ImportEntries(call, listed.map(decodeEntry))
  }

  private constructor(call: AgentCall<ImportFlags>, all: readonly ImportedServices[]) {
    this.#call = call
    this.#all = all
  }

  /** The entries with the edits so far, also in a dry run. */
  get all(): readonly ImportedServices[] {
    return this.#all
  }

  named(name: string): ImportedServices | undefined {
    return this.#all.find(each => each.name === name)
  }

  /** `edit` gets the stored entry, and is called again after a concurrent change. It returns undefined to leave a missing entry missing. */
  async edit(name: string, edit: (stored: ImportedServices | undefined) => ImportedServices | undefined): Promise<void> {
    const { client, flags } = this.#call
    const others = this.#all.filter(each => each.name !== name)
    let lines: string[] = []
    const write = editEntry(client, 'imported-services', name, json => {
      const before = 'ModifyIndex' in json ? decodeEntry(json) : undefined
      const edited = edit(before)
      const next = edited && normaliseImports(edited)
      lines = importDiff(name, before, next ?? before)
      if (next === undefined) return undefined
      this.#all = [...others, next]
      // The agent validates the entry too, but a dry run never sends it to the agent.
      const problem = checkImportedServices(next) ?? hostConflict(this.#all, [])
      if (problem !== undefined) throw new UserError(`Nothing was changed: ${problem.replace(/^\w+\[\d+\]\./, '')}`)
      return lines.length === 0 || flags.dryRun ? undefined : listsOf(before, next)
    })
    await doing(`changing the imports of ${name}`, write)
    this.print(lines)
  }

  print(lines: readonly string[]): void {
    if (this.#call.flags.format !== 'json' && lines.length > 0) say(this.#call.context, lines.join('\n'))
    this.diff.push(...lines)
  }

  printEnd(ifUnchanged: string): void {
    const { flags, context } = this.#call
    if (flags.format === 'json') say(context, JSON.stringify({ Diff: this.diff }))
    else if (this.diff.length === 0) say(context, ifUnchanged)
    else if (flags.dryRun) say(context, 'Dry run: nothing was changed.')
  }
}

function decodeEntry(json: unknown): ImportedServices {
  const decoded = decode(ImportedServices, json, { ignores: () => true })
  if (!decoded.ok) throw new UserError('Cannot read the imports; use the program of the same release as the agent')
  return decoded.value
}

/** Returns the lists to write. An earlier server refuses the fields that it does not know, and only an empty list removes exceptions. */
function listsOf(before: ImportedServices | undefined, next: ImportedServices): object {
  const { Services = [], AllPeers, Exceptions } = encode(ImportedServices, next) as Record<string, unknown>
  return { Services, AllPeers, Exceptions: Exceptions ?? (before?.exceptions && []) }
}
