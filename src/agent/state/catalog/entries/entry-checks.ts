/**
 * Validates a change of a config entry against the other entries. The checks read the state after all changes that are made together, so
 * the order of those changes does not matter.
 */
import { MeshError, multiError } from '../../../../lib/errors.ts'
import { hostConflict } from '../../../../mesh/validation/host-conflicts.ts'
import type { ConfigEntry, ConfigEntryKind, EntryOf } from '../../../../mesh/config/config-entry.ts'
import { providersOf, type ServiceIntentions } from '../../../../mesh/config/intention-entry.ts'
import { isHttpLike, protocolOf } from '../../../../mesh/config/protocol.ts'
import { providersOfEntry } from '../../../../mesh/edge/edge-tokens.ts'
import { isSameName } from '../../../../mesh/names/service-name.ts'
import { asWritten, groupsNamedBy } from '../../../../mesh/sharing/group-expansion.ts'
import { entryLabel, type EntryName } from '../../../../mesh/validation/entry-set.ts'
import type { Compare } from '../../store/store.ts'
import { unchanged } from '../commit.ts'
import { keys } from '../keys.ts'
import { concernsChains, demandValidChains } from './chains.ts'
import type { Change } from '../../../../mesh/access/entry-changes.ts'
import { changedTables, type EntryTables } from './changed-tables.ts'
import { refuseUnenforced } from './enforced-entries.ts'
import { demandGroupChange } from './group-references.ts'

export class EntryChecks {
  readonly #stored: EntryTables
  readonly #after: EntryTables
  readonly #datacenter: string
  readonly #conditions = new Map<string, Compare>()

  /** `together` lists all changes, including those that are passed to `demandValid`. */
  constructor(stored: EntryTables, together: readonly Change[], datacenter: string) {
    this.#stored = stored
    this.#after = changedTables(stored, together)
    this.#datacenter = datacenter
  }

  /** The conditions under which the checks so far hold. */
  get conditions(): Compare[] {
    return [...this.#conditions.values()]
  }

  /** Throws if the change contradicts another entry, or would leave a restriction unenforced. */
  demandValid(change: Change): void {
    this.demandConsistent(change)
    if (change.entry) refuseUnenforced(change.entry, this.#stored, this.#after)
  }

  /** Returns the error that `demandValid` would throw. */
  problemOf(change: Change): MeshError | undefined {
    try {
      this.demandValid(change)
      return undefined
    } catch (error) {
      if (error instanceof MeshError) return error
      throw error
    }
  }

  /** Throws if the change contradicts another entry. */
  demandConsistent(change: Change): void {
    const { kind, name, entry } = change
    if (kind === 'sameness-group') demandGroupChange(name, this.#after)
    if (entry) this.#checkGroups(entry)
    if (entry?.kind === 'service-intentions') {
      this.#checkProviders(providersOf(entry))
      this.#checkProtocol(entry)
    }
    if (entry?.kind === 'api-gateway' || entry?.kind === 'http-route') this.#checkProviders(providersOfEntry(entry))
    if (entry?.kind === 'imported-services' || (entry?.kind === 'service-defaults' && (entry.destination || entry.virtualPorts)))
      this.#checkHosts()
    if (entry?.kind === 'mesh') this.#checkGuestCertificate(entry)
    if (kind === 'file-system-certificate' && !entry) this.#refuseCertificateInUse(name)
    if (kind === 'jwt-provider' && !entry) this.#refuseProviderInUse(name)
    if (concernsChains(kind)) demandValidChains(this.#stored, this.#after, this.#datacenter, change)
    if (kind === 'service-defaults' || kind === 'proxy-defaults') this.#checkDefaults(change)
  }

  /** Returns an entry as it is after the changes, and adds the condition that no other writer changes it meanwhile. */
  #read<K extends ConfigEntryKind>(kind: K, name: string): EntryOf<K> | undefined {
    const key = keys.configEntry(kind, name)
    this.#conditions.set(key, unchanged(key, this.#stored.configEntry<ConfigEntryKind>(kind, name).value))
    return this.#after.configEntry(kind, name).value
  }

  #checkGroups(entry: ConfigEntry): void {
    const missing = groupsNamedBy(entry).find(name => !this.#read('sameness-group', name))
    if (missing !== undefined)
      throw new MeshError('invalid', `there is no sameness-group ${JSON.stringify(missing)}; write that entry first`)
  }

  #checkDefaults({ kind, name, entry }: Change): void {
    const isPermissive = entry && 'mutualTlsMode' in entry && entry.mutualTlsMode === 'permissive'
    if (isPermissive && !this.#read('mesh', 'mesh')?.allowEnablingPermissiveMutualTls) {
      throw new MeshError(
        'invalid',
        'cannot set MutualTLSMode=permissive because AllowEnablingPermissiveMutualTLS=false in the mesh config entry',
      )
    }
    const concerned =
      kind === 'service-defaults'
        ? [this.#after.configEntry('service-intentions', name).value]
        : this.#after.configEntries('service-intentions').value
    for (const intentions of concerned.map(asWritten)) if (intentions) this.#checkProtocol(intentions)
  }

  #checkProtocol({ kind, name, sources }: ServiceIntentions): void {
    if (!sources.some(source => source.permissions?.length)) return
    this.#read(kind, name)
    const protocol = protocolOf(this.#read('service-defaults', name), this.#read('proxy-defaults', 'global'))
    if (isHttpLike(protocol)) return
    throw new MeshError(
      'invalid',
      `service ${JSON.stringify(name)} has protocol ${JSON.stringify(protocol)}, which is incompatible with L7 intentions permissions`,
      { reason: 'needs-http' },
    )
  }

  /** An imported host must lead to one service, and must not be the address of a `Destination`. */
  #checkHosts(): void {
    const problem = hostConflict(this.#after.configEntries('imported-services').value, this.#after.configEntries('service-defaults').value)
    if (problem !== undefined) throw new MeshError('invalid', problem)
  }

  #checkGuestCertificate({ guests }: EntryOf<'mesh'>): void {
    if (!guests?.certificate || this.#read('file-system-certificate', guests.certificate)) return
    throw new MeshError(
      'invalid',
      `Guests.Certificate: there is no file-system-certificate ${JSON.stringify(guests.certificate)}; write that entry first`,
    )
  }

  #refuseCertificateInUse(name: string): void {
    if (!isSameName(this.#read('mesh', 'mesh')?.guests?.certificate ?? '', name)) return
    throw new MeshError('invalid', `cannot delete the file-system-certificate ${name}: Guests.Certificate of the mesh entry names it`)
  }

  #checkProviders(names: readonly string[]): void {
    const missing = names.filter(each => !this.#read('jwt-provider', each))
    if (missing.length === 0) return
    throw new MeshError('invalid', multiError(missing.map(each => `Referenced JWT Provider does not exist. Provider Name: ${each}`)))
  }

  #refuseProviderInUse(provider: string): void {
    for (const entry of this.#after.configEntries('service-intentions').value) {
      if (!providersOf(asWritten(entry)).some(each => each.toLowerCase() === provider.toLowerCase())) continue
      throw new MeshError(
        'invalid',
        `cannot delete jwt provider config entry referenced by an intention. Provider name: ${provider}, intention name: ${entry.name}`,
      )
    }
    for (const entry of [...this.#after.configEntries('api-gateway').value, ...this.#after.configEntries('http-route').value]) {
      if (providersOfEntry(entry).some(each => each.toLowerCase() === provider.toLowerCase()))
        throw new MeshError('invalid', `cannot delete the jwt-provider ${provider}: ${entry.kind}/${entry.name} asks for its tokens`)
    }
  }
}

/** Runs a check of one of several entries, and names that entry in the error. */
export function forEntry<T>(name: EntryName, check: () => T): T {
  try {
    return check()
  } catch (error) {
    if (error instanceof MeshError) error.message = `${entryLabel(name)}: ${error.message}`
    throw error
  }
}
