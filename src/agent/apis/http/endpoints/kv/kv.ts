/** /v1/kv: the key-value store of this cluster. `?peer=` is refused. */
import type { Permission } from '../../../../../mesh/acl/permission.ts'
import type { KvRecord, Reading } from '../../../../state/catalog/tables/tables.ts'
import { blockingRead } from '../../blocking.ts'
import { encodeKvRecord } from '../../encoding.ts'
import { badRequest } from '../../errors.ts'
import { LazyList } from '../../json-text.ts'
import { bytes, empty, json, metaHeaders } from '../../reply.ts'
import { type Query, refusePeer, uint64Param, uintParam } from '../../request.ts'
import { type Call, type Route, route } from '../../route.ts'
import { type Asked, named, permission, permissions } from '../../needs.ts'
import { forEachInSlices } from '../../../../../lib/time/slices.ts'

const shared = 'the key-value store is not shared between peers'

async function get(call: Call) {
  refusePeer(call, shared)
  if (call.query.has('keys')) return keys(call)
  const recurse = call.query.has('recurse')
  if (call.rest === '' && !recurse) throw badRequest('Missing key name')
  if (recurse) {
    const reading = await blockingRead(call, () => call.agent.tables.kvList(call.rest), { kind: 'kv' })
    return reading.value.length === 0
      ? empty(metaHeaders(reading), 404)
      : json(new LazyList(reading.value, encodeKvRecord), metaHeaders(reading))
  }
  const reading = await blockingRead(call, () => call.agent.tables.kv(call.rest), { kind: 'kv' })
  if (!reading.value) return empty(metaHeaders(reading), 404)
  return call.query.has('raw') ? raw(reading.value, reading) : json([encodeKvRecord(reading.value)], metaHeaders(reading))
}

/** Returns a value as raw bytes, with headers that prevent browsers from running it as a page. */
function raw(record: KvRecord, reading: Reading<unknown>) {
  const headers = { ...metaHeaders(reading), 'X-Content-Type-Options': 'nosniff', 'Content-Security-Policy': 'sandbox' }
  return bytes(Buffer.from(record.value ?? '', 'base64'), 'text/plain', headers)
}

async function keys(call: Call) {
  const reading = await blockingRead(call, () => call.agent.tables.kvList(call.rest), { kind: 'kv' })
  const separator = call.query.get('separator') || call.query.get('seperator')
  const found = new Set<string>()
  await forEachInSlices(reading.value, record => found.add(collapsed(record.key, call.rest.length, separator)))
  if (found.size === 0 && call.rest !== '') return empty(metaHeaders(reading), 404)
  return json(new LazyList(found, name => name), metaHeaders(reading))
}

function collapsed(key: string, prefixLength: number, separator: string): string {
  if (separator === '') return key
  const at = key.indexOf(separator, prefixLength)
  return at === -1 ? key : key.slice(0, at + separator.length)
}

/** Allows at most one of these parameters. The error lists them in alphabetical order, as Go does. */
function refuseConflicts(query: Query, names: readonly string[]): void {
  const given = names.filter(name => query.has(name))
  if (given.length < 2) return
  throw badRequest(`Conflicting flags: ${given.map(name => `${name}=${encodeURIComponent(query.get(name))}`).join('&')}`)
}

async function put(call: Call) {
  refusePeer(call, shared)
  if (call.rest === '') throw badRequest('Missing key name')
  refuseConflicts(call.query, ['acquire', 'cas', 'release'])
  const flags = uint64Param(call.query, 'flags')
  const cas = uintParam(call.query, 'cas')
  const session = (name: string) => (call.query.has(name) ? call.query.get(name) : undefined)
  return json(await call.agent.kv.put(call.rest, call.body, { flags, cas, acquire: session('acquire'), release: session('release') }))
}

async function remove(call: Call) {
  refusePeer(call, shared)
  const recurse = call.query.has('recurse')
  if (call.rest === '' && !recurse) throw badRequest('Missing key name')
  refuseConflicts(call.query, ['cas', 'recurse'])
  return json(await call.agent.kv.delete(call.rest, { cas: uintParam(call.query, 'cas'), recurse }))
}

/** Reading a single key without permission is denied; lists leave such keys out, unless `enable_key_list_policy` demands `list` for the prefix. */
function keyRead({ query, rest, agent }: Asked): Permission[] {
  const isList = query.has('keys') || query.has('recurse')
  if (isList && agent.acl.settings.enableKeyListPolicy) return [{ resource: 'key', access: 'list', name: rest }]
  return isList || rest === '' ? [] : [{ resource: 'key', access: 'read', name: rest }]
}

/** With ?recurse, permission is needed for all keys with the prefix, whether they exist or not. */
function keyDelete({ query, rest }: Asked): Permission[] {
  if (query.has('recurse')) return [{ resource: 'key', access: 'write', name: rest, of: 'all' }]
  return rest === '' ? [] : [{ resource: 'key', access: 'write', name: rest }]
}

export const kvRoutes: Route[] = [
  route('GET', '/v1/kv/*', {
    scope: 'partition',
    needs: permissions(keyRead),
    takes: ['index', 'wait', 'recurse', 'keys', 'separator', 'raw'],
    what: 'returns a key; ?recurse all keys with a prefix, ?keys only their names, ?raw only the value',
    handler: get,
  }),
  route('PUT', '/v1/kv/*', {
    scope: 'partition',
    mayLag: true,
    needs: permission('key', 'write', named),
    takes: ['cas', 'flags', 'acquire', 'release'],
    body: 'bytes',
    what: 'writes a key; ?cas= only if its index is unchanged, ?acquire= and ?release= for locks, ?flags=',
    handler: put,
    bodyLimit: 'kvValueBytes',
  }),
  route('DELETE', '/v1/kv/*', {
    scope: 'partition',
    mayLag: true,
    needs: permissions(keyDelete),
    takes: ['cas', 'recurse'],
    what: 'deletes a key, or with ?recurse all keys with a prefix',
    handler: remove,
  }),
]
