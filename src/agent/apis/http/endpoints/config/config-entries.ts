/** /v1/config: reads, writes and deletes config entries, with compare-and-set. */
import { createPrivateKey, X509Certificate } from 'node:crypto'
import { changedGuardedSetting, unapprovedPaths } from '../../../../../mesh/acl/defaults-permissions.ts'
import { mayReadEntry, readPermissions, writePermissions } from '../../../../../mesh/acl/entry-permissions.ts'
import type { Permission } from '../../../../../mesh/acl/permission.ts'
import type { Caller } from '../../../../identity/acl/caller.ts'
import * as z from 'zod'
import { MeshError, messageOf } from '../../../../../lib/errors.ts'
import {
  absentKinds,
  type ConfigEntry,
  type ConfigEntryKind,
  configEntryKinds,
  isConfigEntryKind,
  parseConfigEntry,
} from '../../../../../mesh/config/config-entry.ts'
import { checkConfigEntry, configEntryName, normaliseConfigEntry } from '../../../../../mesh/validation/config-entry-check.ts'
import type { InlineCertificate } from '../../../../../mesh/config/gateway-entry.ts'
import { restrictionNotes } from '../../../../../mesh/validation/restrictions.ts'
import { shownEntry } from '../../../../state/catalog/entries/edge-sources.ts'
import { afterDeletion, hostSettingsNote } from '../../../../state/catalog/entries/host-settings.ts'
import { readTogether } from '../../../../state/catalog/tables/read-set.ts'
import { blockingRead } from '../../blocking.ts'
import { encodeConfigEntry } from '../../../../../wire/views/config-entry-json.ts'
import { protocolNotes } from './protocol-notes.ts'
import { warningsForWrite, warningSource } from './write-warnings.ts'
import { badRequest } from '../../errors.ts'
import { applyFilter } from '../../filter.ts'
import { parseJson } from '../../json.ts'
import { LazyList } from '../../json-text.ts'
import { json, metaHeaders, noteHeader } from '../../reply.ts'
import { uintParam } from '../../request.ts'
import { type Call, type Route, route } from '../../route.ts'
import { type Asked, handlerDemands, permissions } from '../../needs.ts'
import { asWritten } from '../../../../../mesh/sharing/group-expansion.ts'
import { membershipOf } from '../../../../state/catalog/entries/changed-tables.ts'
import { withoutOwnName } from '../../../../../mesh/routing/own-name.ts'

/** The kind of entry. `empty`: a kind that Consul knows and isthmus does not store, so its lists are always empty. */
function kindOf(text: string): { kind: ConfigEntryKind } | 'empty' | undefined {
  if (isConfigEntryKind(text)) return { kind: text }
  return absentKinds.has(text) ? 'empty' : undefined
}

async function write(call: Call) {
  const cas = uintParam(call.query, 'cas')
  const parsed = parseJson(call.body)
  if (!parsed.ok) throw badRequest(`Request decoding failed: ${parsed.error}`)
  const { entry, stored, exposesOwnPortOnly } = authorizedWrite(call, decodeEntry(parsed.value, call.partition))
  const warnings = warningsForWrite({ entry, stored, exposesOwnPortOnly }, warningSource(call))
  const isWritten = await call.agent.configEntries.write(entry, cas, { exposesOwnPortOnly })
  return json(isWritten, noteHeader(isWritten ? warnings : []))
}

export function decodeEntry(input: unknown, partition: string): ConfigEntry {
  const decoded = parseConfigEntry(input, partition)
  if (decoded.ok) return decoded.value
  throw new MeshError(decoded.code, decoded.code === 'bad-request' ? `Request decoding failed: ${decoded.text}` : decoded.text)
}

/** Throws unless the token may write the entry. */
export function authorizedWrite(call: Call, entry: ConfigEntry) {
  call.caller.demandAll(
    writePermissions(withoutOwnName(entry, call.agent.config.datacenter, membershipOf(call.unfiltered)), call.partition),
  )
  if (entry.kind === 'inline-certificate' && checkConfigEntry(entry) === undefined) checkKeyPair(entry)
  const normal = normaliseConfigEntry(entry, call.partition)
  const stored = asWritten(call.unfiltered.configEntry(entry.kind, configEntryName(normal)).value)
  demandOperator(call, changedGuardedSetting(stored, normal))
  return { entry, stored, exposesOwnPortOnly: isLimitedToOwnPort(call, stored, normal) }
}

/** Requires `mesh:write` if the write changes a `setting` that affects other services. */
function demandOperator({ caller }: Call, setting: string | undefined): void {
  const refusal = setting && caller.refusal([{ resource: 'mesh', access: 'write' }])
  if (refusal) throw new MeshError('permission-denied', `${refusal.message}, which a change of ${setting} needs: it affects other services`)
}

/**
 * Whether the entry's new exposed paths must be limited to the app's own port, because the token lacks `mesh:write`. Throws if such a path
 * would then apply to none of the registered sidecars.
 */
function isLimitedToOwnPort(call: Call, stored: ConfigEntry | undefined, next: ConfigEntry): boolean {
  const paths = unapprovedPaths(stored, next)
  if (paths.length === 0) return false
  const ports = new Set(call.unfiltered.connectInstances(configEntryName(next)).value.map(each => each.service.proxy.localServicePort))
  const foreign = ports.size > 0 && paths.some(each => !ports.has(each.localPathPort))
  demandOperator(call, foreign ? "Expose.Paths to another port than the app's" : undefined)
  return !call.caller.overlooks && !call.caller.may('mesh', 'write')
}

function checkKeyPair({ certificate, privateKey }: InlineCertificate): void {
  let fits: boolean
  try {
    fits = new X509Certificate(certificate).checkPrivateKey(createPrivateKey(privateKey))
  } catch (error) {
    throw new MeshError(
      'invalid',
      `failed to parse certificate or private key: ${messageOf(error)}; give both as PEM, the key without a password`,
    )
  }
  if (!fits) throw new MeshError('invalid', 'tls: private key does not match public key')
}

async function read(call: Call) {
  const { tables } = call.agent
  const slash = call.rest.indexOf('/')
  const kindText = slash === -1 ? call.rest : call.rest.slice(0, slash)
  const name = slash === -1 ? '' : call.rest.slice(slash + 1)
  if (kindText === '') return list(call, undefined)
  const known = kindOf(kindText)
  if (known === undefined) throw new MeshError('invalid', `invalid config entry kind: ${kindText}`)
  if (name === '') return list(call, known)
  const reading = await blockingRead(
    call,
    () =>
      readTogether(reads => {
        const entry = known === 'empty' ? undefined : asWritten(reads.read(tables.configEntry(known.kind, name)))
        return entry && shownEntry(withoutPeerNames(entry, call), call.unfiltered, reads)
      }),
    { kind: 'config' },
  )
  if (reading.value) return json(encodeConfigEntry(reading.value), metaHeaders(reading))
  const message = `Config entry not found for ${JSON.stringify(kindText)} / ${JSON.stringify(name)}`
  return {
    kind: 'bytes',
    status: 404,
    headers: { ...metaHeaders(reading), 'Content-Type': 'text/plain; charset=utf-8' },
    body: message,
  } as const
}

/**
 * Removes the peer limits for callers without `mesh:read`. Anyone may read the mesh entry, but must not learn the cluster's peers from it.
 */
function withoutPeerNames(entry: ConfigEntry, { caller }: Call): ConfigEntry {
  return entry.kind === 'mesh' && entry.peerLimits && !caller.may('mesh', 'read') ? { ...entry, peerLimits: undefined } : entry
}

async function list(call: Call, known: { kind: ConfigEntryKind } | 'empty' | undefined) {
  const { tables } = call.agent
  const reading = await blockingRead<ConfigEntry[]>(
    call,
    () =>
      readTogether(reads =>
        known === 'empty'
          ? []
          : reads
              .read(tables.configEntries(known?.kind))
              .map(entry => shownEntry(withoutPeerNames(asWritten(entry), call), call.unfiltered, reads)),
      ),
    { kind: 'config' },
  )
  const schema = known === undefined || known === 'empty' ? undefined : configEntryKinds[known.kind]
  const selected = schema ? ((await applyFilter(call.query, schema, reading.value)) as ConfigEntry[]) : reading.value
  return json(new LazyList(selected, encodeConfigEntry), metaHeaders(reading))
}

async function remove(call: Call) {
  const slash = call.rest.indexOf('/')
  const name = slash === -1 ? '' : call.rest.slice(slash + 1)
  if (slash < 1 || name === '') throw new MeshError('not-found', 'Must provide both a kind and name to delete')
  const known = kindOf(call.rest.slice(0, slash))
  if (known === undefined) throw badRequest(`invalid config entry kind: ${call.rest.slice(0, slash)}`)
  const cas = uintParam(call.query, 'cas')
  if (known !== 'empty') demandOperator(call, changedGuardedSetting(call.unfiltered.configEntry(known.kind, name).value, undefined))
  const closing = known === 'empty' ? [] : protocolNotes(call.unfiltered, { ...known, name })
  const stored = known === 'empty' ? undefined : asWritten(call.unfiltered.configEntry(known.kind, name).value)
  const deleted = known === 'empty' ? true : await call.agent.configEntries.delete(known.kind, name, cas)
  // The settings of `isthmus up` outlast a deletion.
  const rest = stored && asWritten(call.unfiltered.configEntry(stored.kind, name).value)
  const keepsHostSettings = stored && afterDeletion(stored.kind, call.unfiltered)
  const lifted = [...restrictionNotes(stored, rest, { isComplete: true }), ...(keepsHostSettings ? [hostSettingsNote] : [])]
  return json(cas === undefined ? {} : deleted, noteHeader(deleted ? [...closing, ...lifted] : []))
}

/** The entry named in the path; undefined for lists and for kinds that are not stored. */
function entryOf({ rest }: Asked): { kind: ConfigEntryKind; name: string } | undefined {
  const slash = rest.indexOf('/')
  const known = slash === -1 ? undefined : kindOf(rest.slice(0, slash))
  return known === undefined || known === 'empty' || slash === rest.length - 1 ? undefined : { ...known, name: rest.slice(slash + 1) }
}

/** Reading a single entry without permission is denied; lists leave such entries out. */
function entryRead(asked: Asked, { authorizer }: Caller): Permission[] {
  const entry = entryOf(asked)
  return entry === undefined || mayReadEntry(authorizer, entry.kind, entry.name) ? [] : readPermissions(entry.kind, entry.name)
}

function entryDelete(asked: Asked): Permission[] {
  const entry = entryOf(asked)
  return entry === undefined ? [] : writePermissions(entry)
}

export const configRoutes: Route[] = [
  route('PUT', '/v1/config', {
    scope: 'partition',
    needs: handlerDemands('service:write, intentions:write or mesh:write, by the kind of the entry'),
    takes: ['cas'],
    body: z.record(z.string(), z.unknown()),
    what: 'writes a config entry; ?cas= only if its index is unchanged',
    handler: write,
  }),
  route('GET', '/v1/config/*', {
    scope: 'partition',
    needs: permissions(entryRead),
    takes: ['index', 'wait', 'filter'],
    what: 'returns a config entry by kind and name, or lists those of a kind',
    handler: read,
  }),
  route('DELETE', '/v1/config/*', {
    scope: 'partition',
    needs: permissions(entryDelete),
    takes: ['cas'],
    what: 'deletes a config entry; ?cas= only if its index is unchanged',
    handler: remove,
  }),
]
