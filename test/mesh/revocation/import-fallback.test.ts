// What a proxy of release 0.6.0 gets for a revoked import. It knows only the entries.
import t from 'tap'
import { withoutRevokedImports } from '../../../src/mesh/authorization/import-fallback.ts'
import { type Consent, importsOfCaller, mayImport, withRevokedImports } from '../../../src/mesh/authorization/imports.ts'

const all = [{ name: '*', callers: ['*'] }]

/** Returns the calls that pass after db@west is revoked for web. */
function passing(entries: Consent[], caller = 'web'): string[] {
  const own = withoutRevokedImports(importsOfCaller(withRevokedImports(entries, [{ service: 'db', peer: 'west', caller: 'web' }]), caller))
  return ['db@west', 'api@west', 'db@east'].filter(each => mayImport(own, caller, ...(each.split('@') as [string, string])))
}

t.same(passing([{ name: '*', services: all }]), ['api@west', 'db@east'], 'the entry * keeps its wildcard')
t.same(passing([{ name: 'west', services: all }]), ['db@east'], "a peer's own entry loses it")
t.same(
  passing([{ name: 'west', services: [...all, { name: 'api', callers: ['web'] }] }]),
  ['api@west', 'db@east'],
  'and keeps named imports',
)
t.same(passing([]), ['db@east'], 'a missing entry counts as such a wildcard')
t.same(passing([{ name: 'west', services: all }], 'job'), ['db@west', 'api@west', 'db@east'], 'another caller loses nothing')
t.same(passing([], 'job'), ['db@west', 'api@west', 'db@east'], 'also without an entry')
