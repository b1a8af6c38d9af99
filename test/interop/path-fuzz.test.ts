/**
 * A differential fuzzer for path rules: whatever a rule admits, real servers must answer with a resource inside that rule.
 * ISTHMUS_FUZZ_SECONDS runs it for that long, and ISTHMUS_SEED makes other paths.
 */
import t from 'tap'
import { compileOrigin } from '../../src/mesh/authorization/authorize.ts'
import type { Permission } from '../../src/mesh/config/intention-entry.ts'
import { isDeep } from '../support/deep.ts'
import { runSeed, seeded } from '../support/seeded.ts'
import { files, folders, startFileServers } from './file-servers.ts'

const seconds = Number(process.env['ISTHMUS_FUZZ_SECONDS'] ?? 0)
const leastPaths = isDeep ? 50_000 : 2000
t.setTimeout(1000 * (seconds + (isDeep ? 3000 : 600)))

const allow = (http: Permission['http']): Permission => ({ action: 'allow', http })
const deny = (http: Permission['http']): Permission => ({ action: 'deny', http })
const rest = allow({ pathPrefix: '/' })

/** Each rule with the resources that it is meant to open. */
const rules: [name: string, permissions: Permission[], contains: (resource: string) => boolean][] = [
  ['a share of /inbox', [allow({ pathExact: '/inbox' }), allow({ pathPrefix: '/inbox/' })], resource => /^\/inbox(\/|$)/.test(resource)],
  ['one level of /inbox', [allow({ pathRegex: '/inbox/[^/]*' })], resource => /^\/inbox\/[^/]*$/.test(resource)],
  ['all but /private/', [deny({ pathPrefix: '/private/' }), rest], resource => !resource.startsWith('/private/')],
  ['all but one file', [deny({ pathExact: '/private/b.key' }), rest], resource => resource !== '/private/b.key'],
  ['all but one escaped file', [deny({ pathExact: '/private%2Fb.key' }), rest], resource => resource !== '/private/b.key'],
  ['all but keys', [deny({ pathRegex: String.raw`(?i).*\.key$` }), rest], resource => !resource.endsWith('.key')],
  [
    'an exception to a denial',
    [allow({ pathPrefix: '/private/public/' }), deny({ pathPrefix: '/private/' }), rest],
    resource => resource.startsWith('/private/public/') || !resource.startsWith('/private/'),
  ],
]

const random = seeded(runSeed)
const pick = (list: readonly string[]) => list[Math.floor(random() * list.length)]!
const sometimes = (chance: number, list: readonly string[], otherwise = '') => (random() < chance ? pick(list) : otherwise)
const escape = (character: string) => `%${character.charCodeAt(0).toString(16)}`
const separator = () => sometimes(0.35, ['%2F', '%2f', '%2F', '//', '//', '\\', '%5C', '%252F', '/%2F', '///'], '/')

function respelled(name: string): string {
  const spellings = [name.replace(/./, escape), name.replace(/./g, escape), name.toUpperCase(), name.replaceAll('.', '%252e')]
  return sometimes(0.15, spellings, name) + sometimes(0.06, [';', ';a=b', '%3B', ';%2F', '%20', '%09', '%3F', '%23', '.'])
}

function randomPath(): string {
  const segments = Array.from({ length: Math.floor(random() * 6) }, () => pick([...folders, '..', '..', '.']))
  const first = sometimes(0.15, ['//', '/\\', '/%2F', '///'], '/') + respelled(pick(folders))
  const others = [...segments, pick([...files, ...files, ''])].map(each => separator() + respelled(each))
  return first + others.join('') + sometimes(0.1, ['/', '/.', '%2F', '/..', '//'])
}

t.test('no real server resolves an allowed path to a resource outside the rule', async t => {
  const readers = await startFileServers(t)
  const compiled = rules.map(([name, permissions, contains]) => {
    const source = { name: 'web', destination: 'api', peer: 'acme', permissions, precedence: 9, type: 'consul' } as const
    return { name, contains, rule: compileOrigin([source], 'acme', { defaultAction: 'deny', httpLike: true })('web') }
  })
  const escapes = new Map<string, string>()
  const served = new Map([...readers.keys()].map(name => [name, 0]))
  const admitted = new Map(rules.map(([name]) => [name, 0]))
  const endMs = performance.now() + 1000 * seconds
  let sent = 0
  while (sent < leastPaths || (performance.now() < endMs && escapes.size === 0)) {
    const path = randomPath()
    const admitting = compiled.filter(({ rule }) => rule.authorize({ method: 'GET', path, headers: [] }).allow)
    if (admitting.length === 0) continue
    sent += 1
    for (const { name } of admitting) admitted.set(name, admitted.get(name)! + 1)
    const resources = await Promise.all([...readers].map(async ([server, read]) => ({ server, resource: await read(path) })))
    for (const { server, resource } of resources) {
      if (resource === undefined) continue
      served.set(server, served.get(server)! + 1)
      for (const { name } of admitting.filter(({ contains }) => !contains(resource)))
        escapes.set(`${name}, at ${server}`, `${path} leads to ${resource}`)
    }
  }
  t.same(Object.fromEntries(escapes), {}, `ISTHMUS_SEED=${runSeed}: ${sent} admitted paths stay inside their rules`)
  for (const [server, count] of served) t.ok(count > sent / 20, `${server} served ${count} of them`)
  for (const [name, count] of admitted) t.ok(count > 0, `${name} admitted ${count} of them`)
})
