// Which calls a report names as still allowed after a revocation.
import t from 'tap'
import type { ServiceIntentions } from '../../../src/mesh/config/intention-entry.ts'
import { auditMeta } from '../../../src/mesh/authorization/intention-sources.ts'
import { accessOf, accessOfPeer, dormantAccess, type AccessRules, type OpenAccess } from '../../../src/mesh/access/open-access.ts'
import { PartnerAccess } from '../../../src/mesh/access/partner-access.ts'

/** Each rule is `ACTION CALLER[@PEER] SERVICE`. */
function rulesOf(
  lines: string[],
  more: Partial<AccessRules> & { allowsByDefault?: boolean } = {},
  terms: object = {},
  meta: object = {},
): AccessRules {
  const rules = lines.map(line => line.split(' ') as [string, string, string])
  const intentions = [...new Set(rules.map(each => each[2]))].map(name => ({
    kind: 'service-intentions',
    name,
    meta,
    sources: rules
      .filter(each => each[2] === name)
      .map(([action, caller]) => ({ action, name: caller.split('@')[0], peer: caller.split('@')[1], ...terms })),
  })) as ServiceIntentions[]
  const entries = { intentions: (name: string) => intentions.find(each => each.name === name), protocol: () => 'http' }
  const access = new PartnerAccess(entries, { defaultAction: more.allowsByDefault ? 'allow' : 'deny' })
  return { access, intentions, mayRead: () => true, isExported: () => true, ...more }
}

const advice = (open: OpenAccess[]) => open.map(each => each.Advice.replace('To end it: isthmus ', ''))
const ofEast = { name: 'web', peer: 'east' }

t.test('a wildcard keeps a caller allowed, unless a denial has precedence', async t => {
  const open = (...lines: string[]) => advice(accessOf(ofEast, 'api', rulesOf(lines)))
  t.strictSame(open('allow *@east api'), ['unshare api --with web@east'], 'of the caller')
  t.strictSame(open('allow web@east *'), ['unshare api --with web@east'], 'of the service')
  t.strictSame(open('allow *@east api', 'deny web@east api'), [], 'an exact denial')
  t.strictSame(open('allow web@east *', 'deny *@east api'), [], 'the service counts before the caller')
  t.equal(open('allow *@east api', 'deny web@east *').length, 1, 'a denial with less precedence')
  t.strictSame(open('allow *@south api', 'allow * api'), [], 'the wildcards of other origins')
})

t.test('a peer with more shares than a report lists is advised to end all of them', async t => {
  const summaryOf = (count: number) => {
    const rules = rulesOf(Array.from({ length: count + 1 }, (_, at) => `allow web@east s${at}`))
    return accessOfPeer('east', ['s0'], rules).at(-1)!
  }
  const ten = Array.from({ length: 10 }, (_, at) => `s${at + 1}`)
  t.has(summaryOf(10), {
    Text: `east keeps its shares of ${ten.join(', ')}.`,
    Advice: `To end it: isthmus unshare ${ten.join(' ')} --peer east`,
  })
  t.has(summaryOf(11), {
    Text: `east keeps its shares of ${ten.join(', ')} and more.`,
    Advice: 'To end all its shares: isthmus unshare --peer east',
  })
})

t.test('the default policy allows only local callers', async t => {
  const rules = rulesOf([], { allowsByDefault: true })
  t.strictSame(advice(accessOf({ name: 'web' }, 'api', rules)), ['intention create --deny --replace web api'])
  t.strictSame(accessOf(ofEast, 'api', rules), [])
  t.strictSame(accessOf({ name: 'web' }, 'api', rulesOf(['deny * *'], { allowsByDefault: true })), [], 'a wildcard denial overrides it')
})

t.test('an expired share is closed, and a denial in audit mode is open', async t => {
  t.strictSame(accessOf(ofEast, 'api', rulesOf(['allow web@east api'], {}, { expiresAt: '2020-01-01T00:00:00Z' })), [])
  t.match(accessOf(ofEast, 'api', rulesOf(['deny web@east api'], {}, {}, { [auditMeta]: 'true' })), [{ Text: /audit mode/ }])
})

t.test('an intention without an export is dormant', async t => {
  const rules = rulesOf(['allow web@east api'], { isExported: () => false })
  t.strictSame(accessOf(ofEast, 'api', rules), [], 'no call passes')
  t.match(dormantAccess({ peer: 'east' }, 'api', rules), [{ Text: /applies again with the next export/ }])
})

t.test('a wildcard that denies one path leaves the others to the default policy', async t => {
  const terms = { action: undefined, permissions: [{ action: 'deny', http: { pathPrefix: '/admin' } }] }
  t.match(accessOf({ name: 'job' }, 'api', rulesOf(['deny * api'], { allowsByDefault: true }, terms)), [
    { Text: /job may call api \(not \/admin\*\)/ },
  ])
})
