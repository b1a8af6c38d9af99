// Decisions, against a reading of the rules that looks at each one, and by example.
import t from 'tap'
import { allowsImported, type Access, type AccessLevel, type Resource } from '../../../src/mesh/acl/authorizer.ts'
import { compileRules } from '../../../src/mesh/acl/compile-rules.ts'
import { parseRules, type NamedRule, type PolicyRules } from '../../../src/mesh/acl/rules.ts'
import * as fc from '../../support/fast-check.ts'

const runs = process.env['ISTHMUS_DEEP'] === '1' ? 200_000 : 2000

function rules(text: string): PolicyRules {
  const parsed = parseRules(text)
  if (!parsed.ok) throw new Error(parsed.problem)
  return parsed.rules
}

function authorizer(text: string, defaultPolicy: 'allow' | 'deny' = 'deny') {
  return compileRules('test', [rules(text)], defaultPolicy)
}

const order: AccessLevel[] = ['deny', 'write', 'list', 'read']
const strictest = (levels: AccessLevel[]) => order.find(level => levels.includes(level))
const includes = (level: AccessLevel, access: Access) =>
  ({ deny: [], read: ['read'], list: ['read', 'list'], write: ['read', 'list', 'write'] } as Record<AccessLevel, string[]>)[level].includes(
    access,
  )

/** What a person would do: take the rules with the exact name, else those with the longest prefix, and of these the strictest. */
function plainly(policies: readonly PolicyRules[], resource: Resource, name: string): AccessLevel | undefined {
  const about = resource === 'intention' ? 'service' : resource
  const fold = (text: string) => (about === 'key' || about === 'event' ? text : text.toLowerCase())
  const all = policies.flatMap(policy => policy.named).filter(each => each.resource === about)
  const exact = all.filter(each => !each.prefix && fold(each.name) === fold(name))
  const fitting = all.filter(each => each.prefix && fold(name).startsWith(fold(each.name)))
  const longest = Math.max(...fitting.map(each => each.name.length))
  const deciding = exact.length > 0 ? exact : fitting.filter(each => each.name.length === longest)
  const level = strictest(deciding.map(each => each.level))
  if (resource !== 'intention' || level === undefined) return level
  return strictest(deciding.flatMap(each => each.intentions ?? [])) ?? (level === 'deny' ? 'deny' : 'read')
}

const names = fc.string({ unit: fc.constantFrom('a', 'b', 'B', '/'), maxLength: 5 })
const resource = fc.constantFrom('key' as const, 'service' as const)
const rule: fc.Arbitrary<NamedRule> = fc
  .record({
    resource,
    name: names,
    prefix: fc.boolean(),
    level: fc.constantFrom<AccessLevel>('deny', 'read', 'write'),
    intentions: fc.option(fc.constantFrom<AccessLevel>('deny', 'read', 'write'), { nil: undefined }),
  })
  .map(({ intentions, ...each }) => (intentions === undefined || each.resource === 'key' ? each : { ...each, intentions }))
const policies = fc.array(
  fc.array(rule, { maxLength: 8 }).map((named): PolicyRules => ({ plain: {}, named })),
  { maxLength: 4 },
)
const accesses = fc.constantFrom<Access>('read', 'list', 'write')

t.test('a decision is that of a plain reading of the rules', async t => {
  const asked = fc.constantFrom<Resource>('key', 'service', 'intention')
  await fc.assert(
    fc.property(policies, asked, accesses, names, fc.boolean(), (given, about, access, name, open) => {
      const level = plainly(given, about, name)
      const wanted = level === undefined ? open : includes(level, access)
      return compileRules('x', given, open ? 'allow' : 'deny').allows(about, access, name) === wanted
    }),
    { numRuns: runs },
  )
  t.pass()
})

t.test('what is allowed for all names is allowed for each, and what is for none is for no one', async t => {
  // Longer than any rule, so that there is a name for every combination that rules can make.
  const tails = ['', 'a', 'b', 'B', '/', 'ab', 'a/b', 'bbbbbb', '/aaaaaa']
  await fc.assert(
    fc.property(policies, resource, accesses, names, fc.boolean(), (given, about, access, prefix, open) => {
      const compiled = compileRules('x', given, open ? 'allow' : 'deny')
      const mentioned = given.flatMap(policy => policy.named.map(each => each.name))
      const all = [...tails.map(tail => prefix + tail), ...mentioned.flatMap(name => tails.map(tail => name + tail))]
      const each = all.map(name => compiled.allows(about, access, name))
      const under = all.filter(name => name.startsWith(prefix)).map(name => compiled.allows(about, access, name))
      return (
        (!compiled.allowsAll(about, access, prefix) || under.every(Boolean)) && (compiled.allowsAny(about, access) || !each.some(Boolean))
      )
    }),
    { numRuns: runs },
  )
  t.pass()
})

t.test('an exact name counts before a prefix, and a longer prefix before a shorter one', async t => {
  const key = authorizer('key_prefix "" { policy = "read" } key_prefix "app/" { policy = "write" } key "app/secret" { policy = "deny" }')
  t.same(
    ['x', 'app/x', 'app/secret', 'app/secret2'].map(name => [key.allows('key', 'read', name), key.allows('key', 'write', name)]),
    [
      [true, false],
      [true, true],
      [false, false],
      [true, true],
    ],
  )
  t.same(
    ['', 'app/', 'app/x', 'app/s', 'app/secret', 'app/secret2'].map(prefix => key.allowsAll('key', 'write', prefix)),
    [false, false, true, false, false, true],
    'a recursive delete needs all that it could reach',
  )
})

t.test('a denial in one policy counts whatever others allow', async t => {
  const both = compileRules(
    'x',
    [rules('service "web" { policy = "write" } acl = "write"'), rules('service "WEB" { policy = "deny" } acl = "deny"')],
    'allow',
  )
  t.notOk(both.allows('service', 'read', 'web'))
  t.notOk(both.allows('service', 'read', 'Web'), 'in any spelling of the name')
  t.notOk(both.allows('acl', 'read'))
  t.ok(both.allows('service', 'write', 'api'), 'the default decides about the rest')
})

t.test('the mesh and peerings are the operator’s unless they have rules', async t => {
  const operator = authorizer('operator = "write" mesh = "read"')
  t.same(
    (['mesh', 'peering', 'operator', 'keyring'] as const).map(each => [operator.allows(each, 'read'), operator.allows(each, 'write')]),
    [
      [true, false],
      [true, true],
      [true, true],
      [false, false],
    ],
  )
})

t.test('access control itself needs a rule, whatever the default', async t => {
  const open = authorizer('', 'allow')
  t.same(
    (['acl', 'keyring', 'operator', 'peering'] as const).map(each => [
      open.allows(each, 'read'),
      open.allowsAll(each, 'write'),
      open.allowsAny(each, 'read'),
    ]),
    [
      [false, false, false],
      [true, true, true],
      [true, true, true],
      [true, true, true],
    ],
  )
  t.ok(authorizer('acl = "write"', 'allow').allows('acl', 'write'))
})

t.test('intentions of every service are read with any of them, and written with all', async t => {
  const one = authorizer('service "web" { policy = "write" intentions = "write" }')
  t.same(one.allows('intention', 'read', '*'), true, 'one readable intention allows reading *')
  t.same(one.allows('intention', 'write', '*'), false, 'one writable intention does not allow writing *')
  t.same(one.allows('intention', 'write', 'web'), true, 'the intentions of web may be written')
  const all = authorizer('service_prefix "" { policy = "read" intentions = "write" }')
  t.ok(all.allows('intention', 'write', '*'))
})

t.test('what a peer exports is for services, and for readers of everything', async t => {
  const may = (text: string) => allowsImported(authorizer(text), 'service')
  t.ok(may('service "web" { policy = "write" }'))
  t.ok(may('service_prefix "" { policy = "read" }'))
  t.notOk(may('service "web" { policy = "read" }'))
  t.notOk(may('service_prefix "" { policy = "read" } service "secret" { policy = "deny" }'))
})
