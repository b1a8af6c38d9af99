// Every form can finish: after bad input, after a lost request, and after a change that someone else makes while it is open.
import { createServer } from 'node:http'
import type { Page } from 'playwright-core'
import t, { type Test } from 'tap'
import { freePorts } from '../support/free-ports.ts'
import { issue } from '../support/partner-pki.ts'
import { until } from '../support/processes.ts'
import { commitButton, dialogOf, field, follow, newProfile, press, save, seen, skip, startBrowser, uiUrl } from './browser.ts'
import { startMeshScene } from './mesh-scene.ts'
import { rootToken, startShop } from './shop-scene.ts'

t.setTimeout(1_800_000)

type Values = Record<string, string>

interface FormCase {
  name: string
  url: string
  /** The buttons that open the form. */
  open: string[]
  typed?: Values
  /** Input that the form refuses, and the sentence that it shows. */
  bad?: [Values, RegExp]
  /** A text of the preview. */
  preview?: RegExp
  /** The concurrent change, which is made just before the last click. */
  meanwhile: () => Promise<unknown>
  /** The error after that change. Without it, the form combines both changes. */
  conflict?: RegExp
  /** Input that resolves the conflict. */
  resolved?: Values
  /** Reads the result, whose JSON must match `expected`. */
  stored: () => Promise<unknown>
  expected: RegExp
}

const changed = /in the meantime, and nothing was saved/
const stale = /no longer that of its preview/

async function fill(page: Page, values: Values = {}): Promise<void> {
  for (const [label, value] of Object.entries(values)) {
    const input = field(dialogOf(page), label).last()
    const tag = await input.evaluate((each: { type: string }) => each.type)
    await (tag === 'select-one' ? input.selectOption(value) : tag === 'checkbox' || tag === 'radio' ? input.check() : input.fill(value))
  }
}

/** Presses a button of the dialog, and returns the error that follows, or the empty string. */
async function attempt(page: Page, name?: string): Promise<string> {
  // The former error must not be taken for the new one.
  await page.evaluate(`document.querySelector('dialog [role=alert]')?.setAttribute('data-old', '')`)
  const form = await dialogOf(page).locator('form').elementHandle()
  const title = await dialogOf(page).locator('h2').innerText()
  await (name ? press(dialogOf(page), name) : dialogOf(page).locator('[type=submit]').click())
  const alert = page.locator('dialog [role=alert]:not([data-old])')
  await until('the form responds', async () => {
    const isGone = await form.evaluate((each: { isConnected: boolean }) => !each.isConnected)
    return isGone || (await alert.count()) > 0 || (await page.locator('dialog h2').allInnerTexts())[0] !== title
  })
  return (await alert.allInnerTexts()).join()
}

const has = (page: Page, name: string) => dialogOf(page).getByRole('button', { name, exact: true }).isVisible()

async function openForm(page: Page, { url, open }: Pick<FormCase, 'url' | 'open'>): Promise<void> {
  await page.goto('about:blank')
  await page.goto(url)
  for (const name of open)
    await page
      .getByRole('button', { name: new RegExp(`^${name}`) })
      .last()
      .click()
  await dialogOf(page).locator('[type=submit]').waitFor()
}

async function runCase(t: Test, page: Page, each: FormCase): Promise<void> {
  const toLastStep = async () => ((await has(page, 'Preview')) ? attempt(page) : '')
  await openForm(page, each)
  if (each.bad) {
    await fill(page, { ...each.typed, ...each.bad[0] })
    t.match(await attempt(page), each.bad[1], 'bad input is explained')
  }
  await fill(page, each.typed)
  t.equal(await toLastStep(), '', 'the input is accepted')
  if (each.preview) t.match(await dialogOf(page).innerText(), each.preview, 'the preview tells the effect')

  await page.route('**/v1/**', route => (route.request().method() === 'GET' ? route.continue() : route.abort()))
  t.match(await attempt(page), /The agent does not answer/, 'a lost request is reported')
  await page.unrouteAll({ behavior: 'wait' })

  await each.meanwhile()
  t.match(await attempt(page), each.conflict ?? /^$/, 'the concurrent change is not overwritten unseen')
  if (each.conflict) {
    for (const name of ['Back', 'Preview again']) if (await has(page, name)) await attempt(page, name)
    await fill(page, each.resolved)
    // A form stops once to show the other change.
    if (changed.test(await toLastStep())) await toLastStep()
    t.equal(await attempt(page), '', 'the retry succeeds')
  }
  let stored = ''
  await until('the change is stored', async () => each.expected.test((stored = JSON.stringify(await each.stored())))).catch(() => {})
  t.match(stored, each.expected, 'the result has what was typed')
}

interface OverlapCase extends Pick<FormCase, 'name' | 'url' | 'open' | 'typed' | 'stored'> {
  /** Stores the record as it is before both changes. */
  reset: () => Promise<unknown>
  /** Changes the list or text that `typed` changes too. */
  theirs: () => Promise<unknown>
  /** Matches the JSON of each version. */
  expected: Record<'Load theirs' | 'Replace theirs', RegExp>
}

/** Two people change one list or text. The second can only choose between the two versions. */
async function runOverlap(t: Test, page: Page, each: OverlapCase): Promise<void> {
  for (const [choice, expected] of Object.entries(each.expected)) {
    await each.reset()
    await openForm(page, each)
    await fill(page, each.typed)
    await each.theirs()
    for (const when of ['at first', 'at a retry']) t.match(await attempt(page), /also changed in the meantime/, `${when}, nothing is saved`)
    await seen(dialogOf(page), 'The other change')
    if (choice === 'Replace theirs') t.equal(await attempt(page, choice), '', choice)
    else await press(dialogOf(page), choice)
    while (await dialogOf(page).isVisible()) if (!t.equal(await attempt(page), '', 'the form goes on')) return
    t.match(JSON.stringify(await each.stored()), expected, `${choice} stores that version`)
    if (choice === 'Load theirs') await seen(page, 'Nothing was changed')
  }
}

t.test('the forms for partners and config entries', { skip }, async t => {
  const [browser, { east, west }] = await Promise.all([startBrowser(), startMeshScene(end => t.teardown(end))])
  t.teardown(() => browser.close())
  await Promise.all([east, west].map(each => each.proxy('all', 'sidecar', '--all')))
  const [appPort, port, otherPort] = (await freePorts(3)) as [number, number, number]
  const app = createServer((_, response) => response.end('wiki')).listen(appPort, '127.0.0.1')
  t.teardown(() => app.close().closeAllConnections())
  const { context, faults } = await newProfile(browser)
  const page = await context.newPage()

  const [atEast, atWest] = [east, west].map(each => (path: string) => uiUrl(each.ports.http, path)) as [
    (path: string) => string,
    (path: string) => string,
  ]
  const read = (cluster: typeof east, path: string) => async () => (await cluster.api('GET', path)).json
  const write = (cluster: typeof east, entry: object) => cluster.api('PUT', '/v1/config', entry)
  const invite = async (PeerName: string, TTL = '24h') =>
    ((await west.api('POST', '/v1/isthmus/invitations', { PeerName, TTL })).json as { Invitation: string }).Invitation
  const share = (terms: object) => west.api('PUT', '/v1/isthmus/shares', { Services: ['api'], Callers: ['web@east'], ...terms })
  const importFor = (caller: string) => east.api('PUT', '/v1/isthmus/imports', { Services: ['api@west'], Callers: [caller] })
  const note = (name: string) => () => west.api('PUT', `/v1/isthmus/partners/${name}`, { Note: 'a colleague' })
  const guest = (name: string, ...callers: string[]) =>
    west.api('PUT', `/v1/isthmus/guests/${name}`, { Callers: callers.map(Name => ({ Name, Certificates: [pems[Name]] })) })
  const split = (first: number, Meta = {}) =>
    write(east, { Kind: 'service-splitter', Name: 'api', Meta, Splits: [{ Weight: first }, { Weight: 100 - first, Peer: 'west' }] })
  const intentions = (Description: string) =>
    write(east, {
      Kind: 'service-intentions',
      Name: 'api',
      Sources: [
        { Name: 'Web', Action: 'deny' },
        { Name: 'web', Action: 'allow', Description },
      ],
    })
  const resolver = { Kind: 'service-resolver', Name: 'api' }
  const failover = { Failover: { '*': { Targets: [{ Peer: 'west' }] } } }
  const pems = Object.fromEntries(['billing', 'audit', 'stock'].map(name => [name, issue(name).cert]))
  const [shares, imports] = [read(west, '/v1/isthmus/shares'), read(east, '/v1/isthmus/imports')]
  for (const each of [east, west]) await write(each, { Kind: 'proxy-defaults', Name: 'global', Config: { protocol: 'http' } })
  const run = (each: FormCase) => t.test(each.name, t => runCase(t, page, each))

  const [replaced, invitation] = [await invite('east'), await invite('east')]
  const accepting = { url: atEast('peers'), open: ['Accept an invitation'] }
  await run({
    name: 'accept an invitation',
    ...accepting,
    typed: { 'Name of the peer': 'north', 'Invitation or peering token': invitation },
    bad: [{ 'Invitation or peering token': replaced }, /^The invitation was replaced by a newer one/],
    meanwhile: () => east.api('POST', '/v1/peering/token', { PeerName: 'north' }),
    conflict: /^The partner north already exists/,
    resolved: { 'Name of the peer': 'west' },
    stored: read(east, '/v1/peering/west'),
    expected: /ACTIVE/,
  })

  await t.test('each cause of a refused invitation has its own sentence', async t => {
    const expired = await invite('late', '1s')
    await until('it has expired', async () => Date.parse(atob(expired.split('\n')[1]!).slice(0, 20)) < Date.now())
    const withdrawn = await invite('gone')
    await west.api('DELETE', '/v1/peering/gone')
    const { PeeringToken } = (
      await west.api('POST', '/v1/peering/token', { PeerName: 'far', ServerExternalAddresses: [`127.0.0.1:${port}`] })
    ).json as { PeeringToken: string }
    await page.goto(accepting.url)
    await press(page, 'Accept an invitation')
    for (const [text, invitee, expected] of [
      [invitation, '', /^The invitation has been used already/],
      [expired, 'late', /^The invitation has expired/],
      [withdrawn, 'gone', /^The invitation was withdrawn/],
      ['not a token', '', /^This is not a complete invitation/],
      [PeeringToken, '', /^Cannot reach the other cluster at 127.0.0.1/],
    ] as const) {
      await fill(page, { 'Name of the peer': 'south', 'Invitation or peering token': text, 'Invited as': invitee })
      t.match(await attempt(page), expected)
    }
    t.notMatch(JSON.stringify(await read(east, '/v1/peerings')()), 'south', 'a failure leaves no partner')
  })

  await Promise.all([split(90), intentions('first'), write(east, { ...resolver, ...failover }), share({ Callers: ['web@former'] })])
  await write(west, { Kind: 'sameness-group', Name: 'regions', Members: [{ Peer: 'east' }] })
  const exportTo = (...Consumers: object[]) =>
    write(west, { Kind: 'exported-services', Name: 'default', Services: [{ Name: 'api', Consumers }] })
  const cases: FormCase[] = [
    {
      name: "invite a partner under a deleted partner's name",
      url: atWest('peers'),
      open: ['Invite a partner'],
      typed: { 'Name of the peer': 'again' },
      bad: [{ 'Name of the peer': 'Not valid' }, /is not a valid peer name/],
      meanwhile: () => share({ Callers: ['web@again'] }),
      conflict: /^Services are already shared with the name again. Confirm/,
      resolved: { 'This is the same partner. Whoever accepts the invitation gets the shares and imports of again.': '' },
      stored: read(west, '/v1/peerings'),
      expected: /"again"/,
    },
    {
      name: 'create a peering token',
      url: atWest('peers'),
      open: ['Invite a partner', 'Create a token'],
      typed: { 'Name of the peer': 'taken' },
      meanwhile: () => invite('taken'),
      conflict: /already exists/,
      resolved: { 'Name of the peer': 'consul' },
      stored: read(west, '/v1/peerings'),
      expected: /"consul"/,
    },
    {
      name: 'delete a peering',
      url: atWest('peer?name=taken'),
      open: ['Delete peering'],
      meanwhile: note('taken'),
      conflict: changed,
      stored: read(west, '/v1/peerings'),
      expected: /^(?!.*"taken")/,
    },
    {
      name: 'offboard a partner',
      url: atWest('peer?name=again'),
      open: ['Offboard'],
      preview: /Removes.*peering again.*web@again/s,
      meanwhile: note('again'),
      conflict: changed,
      stored: shares,
      expected: /^(?!.*"again")/,
    },
    {
      name: 'create the first guest',
      url: atWest('peers'),
      open: ['Create a guest'],
      typed: { 'Domain for all guests': 'guests.example', 'Name of the guest': 'shop', Caller: 'billing', Certificate: pems['billing']! },
      bad: [{ 'Domain for all guests': 'no domain' }, /Domain/],
      meanwhile: () => invite('shop'),
      conflict: /is the name of a peer/,
      resolved: { 'Name of the guest': 'acme', 'Domain for all guests': 'partners.example' },
      stored: read(west, '/v1/isthmus/guests'),
      expected: /partners.example.*acme.*billing/,
    },
    {
      name: "add a guest's certificate",
      url: atWest('peer?name=acme'),
      open: ['Add a certificate'],
      typed: { Caller: 'stock', Certificate: pems['stock']! },
      bad: [{ Certificate: 'text' }, /certificate/],
      meanwhile: () => guest('acme', 'audit'),
      stored: read(west, '/v1/isthmus/guests'),
      expected: /^(?!.*billing).*audit.*stock/,
    },
    {
      name: "remove a guest's certificate",
      url: atWest('peer?name=acme'),
      open: ['Remove pinned CN=stock'],
      meanwhile: () => guest('acme', 'billing', 'stock'),
      stored: read(west, '/v1/isthmus/guests'),
      expected: /^(?!.*(stock|audit)).*billing/,
    },
    {
      name: 'export a service',
      url: atWest('service?name=api&tab=Exports'),
      open: ['New export'],
      typed: { 'Sameness group': 'regions' },
      meanwhile: () => exportTo({ Peer: 'far' }),
      conflict: changed,
      stored: read(west, '/v1/config/exported-services/default'),
      expected: /far.*regions/,
    },
    {
      name: 'remove an export',
      url: atWest('service?name=api&tab=Exports'),
      open: ['Remove the export of api to regions'],
      meanwhile: () => exportTo({ Peer: 'late' }, { SamenessGroup: 'regions' }),
      conflict: changed,
      stored: read(west, '/v1/config/exported-services/default'),
      expected: /^(?!.*regions).*late/,
    },
    {
      name: 'create a share',
      url: atWest('peer?name=east'),
      open: ['New share'],
      typed: { Service: 'api', Caller: 'web', 'Expires after': '1 year' },
      bad: [{ Service: 'apl' }, /There is no service apl/],
      meanwhile: () => share({ Paths: ['/v1'] }),
      conflict: stale,
      stored: shares,
      expected: /"Access":"\/v1[^}]*"ExpiresAt":"2/,
    },
    {
      name: 'renew a share without shortening it',
      url: atWest('peer?name=east'),
      open: ['Renew the share of api with web@east'],
      meanwhile: () => share({ Paths: ['/v2'] }),
      conflict: stale,
      stored: async () =>
        ((await shares()) as Values[]).map(
          row => `${row['Access']} ${Math.round((Date.parse(row['ExpiresAt']!) - Date.now()) / 86_400_000)}d`,
        ),
      expected: /\/v2\/\* 395d/,
    },
    {
      name: 'edit a share, and remove its expiry',
      url: atWest('peer?name=east'),
      open: ['Edit the share of api with web@east'],
      typed: { 'Only these methods': 'GET', 'Requests per second': '5', 'Expires after': 'Remove the expiry' },
      bad: [{ 'Requests per second': 'many' }, /is not a rate/],
      meanwhile: () => share({ Paths: ['/v3'] }),
      conflict: stale,
      stored: shares,
      expected: /"Access":"GET \/v3[^}]*"ExpiresAt":"","Limits":"5\/s/,
    },
    {
      name: 'share an app',
      url: atWest('shares'),
      open: ['Share an app'],
      typed: { Service: 'wiki', Address: String(appPort), 'Source address': '127.0.0.1', Peer: 'east' },
      bad: [{ Address: `localhost:${appPort}/docs` }, /"Only these paths"/],
      meanwhile: () => share({ Services: ['wiki'], Callers: ['host@east'] }),
      conflict: stale,
      stored: read(west, '/v1/isthmus/status'),
      expected: /"Apps":\[\{"Name":"wiki"/,
    },
    {
      name: 'import a service for a caller',
      url: atEast('peer?name=west'),
      open: ['New import'],
      typed: { Service: 'api', Caller: 'job' },
      bad: [{ Service: 'a*b' }, /Nothing was changed/],
      preview: /west shares api only with web, so it would refuse job/,
      meanwhile: () => importFor('web'),
      conflict: stale,
      stored: imports,
      expected: /"job","Consent":"listed".*"web","Consent":"listed"/,
    },
    {
      name: 'import a service at a port',
      url: atEast('peer?name=west'),
      open: ['Import wiki@west for host'],
      typed: { Port: String(port) },
      bad: [{ Port: '99999' }, /write a port from 1 to 65535/],
      meanwhile: () => east.api('PUT', '/v1/isthmus/imports', { Services: ['wiki@west'], Callers: ['host'] }),
      conflict: stale,
      stored: () => fetch(`http://127.0.0.1:${port}`).then(answer => answer.text(), String),
      expected: /^"wiki"$/,
    },
    {
      name: 'open a port for a mistyped name',
      url: atEast('peer?name=west'),
      open: ['Open a port'],
      typed: { Service: 'wikki', Port: String(otherPort) },
      preview: /west does not share "wikki" with this cluster.* It shares api, wiki/,
      meanwhile: () => east.api('PUT', '/v1/isthmus/imports', { Services: ['wikki@west'], Callers: ['host'] }),
      conflict: stale,
      resolved: { Service: 'api' },
      stored: read(east, '/v1/isthmus/status'),
      expected: new RegExp(`127.0.0.1:${otherPort}`),
    },
    {
      name: 'close a port',
      url: atEast('peer?name=west'),
      open: ['Unimport api@west for host'],
      meanwhile: () => importFor('batch'),
      stored: read(east, '/v1/isthmus/status'),
      expected: new RegExp(`^(?!.*127.0.0.1:${otherPort}).*"batch"`),
    },
    {
      name: 'withdraw an import',
      url: atEast('peer?name=west'),
      open: ['Unimport api@west for job'],
      meanwhile: () => importFor('cron'),
      stored: imports,
      expected: /^(?!.*"job","Consent":"listed").*"cron","Consent":"listed"/,
    },
    {
      name: 'change the weights of a split',
      url: atEast('service?name=api'),
      open: ['Split traffic', 'Remove share 2', 'Add share'],
      typed: { Percent: '10', Service: 'apl' },
      bad: [{ Percent: '50' }, /add up to 100/],
      preview: /No service "apl" is registered in this cluster. Did you mean api\?.*- 90% api.*10% api@west.*\+ 90% api.*10% apl/s,
      meanwhile: () => split(90, { owner: 'platform' }),
      conflict: changed,
      stored: read(east, '/v1/config/service-splitter/api'),
      expected: /^(?=.*platform).*"apl"/,
    },
    {
      name: 'remove the failover from an entry',
      url: atEast('config'),
      open: ['Edit service-resolver api'],
      typed: { 'Entry as JSON': JSON.stringify(resolver) },
      bad: [{ 'Entry as JSON': '{' }, /This is not JSON/],
      preview: /- 90% api \(fails over to api@west\).*\+ 90% api, /s,
      meanwhile: () => write(east, { ...resolver, ...failover, ConnectTimeout: '7s' }),
      conflict: changed,
      stored: read(east, '/v1/config/service-resolver/api'),
      expected: /^(?!.*Failover).*"7s"/,
    },
    {
      name: 'edit the intention of web, beside that of Web',
      url: atEast('intentions'),
      open: ['Edit web to api'],
      typed: { Deny: '' },
      meanwhile: () => intentions('second'),
      conflict: changed,
      stored: read(east, '/v1/config/service-intentions/api'),
      expected: /"Name":"web"(?=[^}]*"deny")[^}]*"second"/,
    },
    {
      name: 'allow a peer to call a service that is not exported',
      url: atEast('peer?name=west'),
      open: ['New intention'],
      typed: { Caller: 'job', 'Called service': 'api' },
      bad: [{ 'Called service': 'api@west' }, /is a service of a peer/],
      preview: /api is not exported to west/,
      meanwhile: () => intentions('third'),
      conflict: changed,
      stored: read(east, '/v1/config/service-intentions/api'),
      expected: /^(?=.*third).*"job"/,
    },
    {
      name: 'unshare',
      url: atWest('peer?name=east'),
      open: ['Unshare api from web@east'],
      meanwhile: () => share({ Paths: ['/v4'] }),
      conflict: stale,
      stored: shares,
      expected: /^(?!.*\/v4)/,
    },
  ]
  for (const each of cases) await run(each)

  const group = (...peers: string[]) => ({ Kind: 'sameness-group', Name: 'pair', Members: peers.map(Peer => ({ Peer })) })
  const permit = (PathPrefix: string) => () =>
    write(east, {
      Kind: 'service-intentions',
      Name: 'docs',
      Sources: [{ Name: 'web', Permissions: [{ Action: 'allow', HTTP: { PathPrefix } }] }],
    })
  const overlaps: OverlapCase[] = [
    {
      name: 'the members of a group',
      url: atEast('config'),
      open: ['Edit sameness-group pair'],
      typed: { 'Entry as JSON': JSON.stringify(group('west', 'mine')) },
      reset: () => write(east, group('west')),
      theirs: () => write(east, group('theirs')),
      stored: read(east, '/v1/config/sameness-group/pair'),
      expected: { 'Load theirs': /^(?!.*mine).*theirs/, 'Replace theirs': /^(?!.*theirs).*mine/ },
    },
    {
      name: 'the decision of an intention',
      url: atEast('intentions'),
      open: ['Edit web to docs'],
      typed: { Allow: '' },
      reset: permit('/'),
      theirs: permit('/theirs'),
      stored: read(east, '/v1/config/service-intentions/docs'),
      expected: { 'Load theirs': /theirs/, 'Replace theirs': /^(?!.*Permissions)/ },
    },
    {
      name: 'the shares of a split',
      url: atEast('service?name=api'),
      open: ['Split traffic'],
      typed: { Service: 'mine' },
      reset: () => split(90),
      theirs: () => split(70),
      stored: read(east, '/v1/config/service-splitter/api'),
      expected: { 'Load theirs': /^(?!.*mine).*"Weight":70/, 'Replace theirs': /"Weight":90.*mine/ },
    },
    {
      name: 'the paths of a share',
      url: atWest('peer?name=east'),
      open: ['Edit the share of api with web@east'],
      typed: { 'Only these paths': '/v1 /mine' },
      reset: () => share({ Paths: ['/v1'], Replace: true }),
      theirs: () => share({ Paths: ['/theirs'], Replace: true }),
      stored: shares,
      expected: { 'Load theirs': /^(?!.*mine).*theirs/, 'Replace theirs': /^(?!.*theirs).*mine/ },
    },
  ]
  for (const each of overlaps) await t.test(`two edits of ${each.name}`, t => runOverlap(t, page, each))

  await t.test('the report of an enforced change stays on its page', async t => {
    await seen(page, 'The change is saved.')
    await follow(page, 'Services')
    await t.resolves(page.getByText('The change is saved.').waitFor({ state: 'detached' }))
  })

  await t.test("an edit of a group's share says that it leaves the group, and a double click saves nothing", async t => {
    await exportTo({ SamenessGroup: 'regions' })
    await write(west, { Kind: 'service-intentions', Name: 'api', Sources: [{ Name: 'job', SamenessGroup: 'regions', Action: 'allow' }] })
    await page.goto(atWest('peer?name=east'))
    await press(page, 'Edit the share of api with job@east')
    await fill(page, { 'Requests per second': '5' })
    await press(page, 'Preview')
    await seen(dialogOf(page), 'will not follow the sameness group regions, and stays if east leaves that group')
    await commitButton(page).hover()
    await page.mouse.down({ clickCount: 2 })
    await page.mouse.up({ clickCount: 2 })
    t.equal(await commitButton(page).getAttribute('aria-disabled'), 'false', 'the second click starts nothing')
    await press(page, 'Back')
    t.notMatch(JSON.stringify(await shares()), '5/s', 'nothing is saved')
  })

  await t.test('a conflict after the preview shows the other change, and the form can still save', async t => {
    await split(60)
    await openForm(page, { url: atEast('service?name=api'), open: ['Split traffic'] })
    await fill(page, { Service: 'mine' })
    await attempt(page)
    await split(60, { owner: 'other' })
    t.match(await attempt(page), changed)
    await seen(dialogOf(page), 'The other change')
    t.match(await attempt(page), /Check the new preview/)
    await split(50, { owner: 'other' })
    t.match(await attempt(page), /Splits was also changed/, 'a change of the same list needs a choice')
    await press(dialogOf(page), 'Replace theirs')
    await dialogOf(page).getByRole('button', { name: 'Replace theirs' }).waitFor({ state: 'detached' })
    t.equal(await attempt(page), '', 'the new preview can be saved')
    t.match(JSON.stringify(await read(east, '/v1/config/service-splitter/api')()), /^(?=.*other).*mine/, 'with the other Meta')
  })

  await t.test('a preview says that a failover target is not imported', async t => {
    const Write = [{ ...resolver, Failover: { '*': { Targets: [{ Peer: 'west', Service: 'db' }] } } }]
    const { text } = await east.api('POST', '/v1/isthmus/whatif', { Write })
    t.match(text, /fails over to db@west, which is skipped: imported-services\/west does not list the caller/)
  })

  await t.test('an offboarded cluster lists nothing that it may call', async t => {
    await share({ Services: ['wiki'], Callers: ['host@east'] })
    await page.goto(atEast('peers'))
    const row = page.getByRole('row').filter({ hasText: 'west' })
    await seen(row, 'wiki')
    await west.api('POST', '/v1/isthmus/offboard', { Peer: 'east' })
    await seen(row, 'Ended')
    await t.resolves(row.getByText('wiki').waitFor({ state: 'detached' }))
  })
  t.same(faults, [])
})

t.test('the forms for keys, tokens and policies', { skip }, async t => {
  const [browser, { agent, port, api, tokenWith }] = await Promise.all([startBrowser(), startShop()])
  t.teardown(() => Promise.all([browser.close(), agent.close()]))
  const { open, faults } = await newProfile(browser)
  const page = await open(uiUrl(port))
  const signIn = async (Token: string) => {
    await page.getByRole('button', { name: 'Sign in' }).first().click()
    await fill(page, { Token: 'unknown' })
    t.match(await attempt(page), /not found/, 'an unknown token is refused')
    await fill(page, { Token })
    await save(page)
  }
  await signIn(rootToken)
  const { policyId, AccessorID } = await tokenWith('ci', 'node_prefix "" { policy = "read" }')
  const editPolicy = (Description: string, Rules = 'node_prefix "" { policy = "read" }') =>
    api('PUT', `/v1/acl/policy/${policyId}`, { Name: 'ci', Description, Rules })
  const value = (key: string) => async () => (await api<Values[]>('GET', `/v1/kv/${key}`)).map(each => atob(each['Value']!))
  await api('PUT', '/v1/kv/mixed', 'a\r\nb\nc\r\n')
  const cases: FormCase[] = [
    {
      name: 'create a key',
      url: uiUrl(port, 'kv'),
      open: ['New key'],
      typed: { Key: 'a//b', Value: 'mine' },
      meanwhile: () => api('PUT', '/v1/txn', [{ KV: { Verb: 'set', Key: 'a//b' } }]),
      conflict: /^This key already exists/,
      resolved: { Key: 'other' },
      stored: value('other'),
      expected: /mine/,
    },
    {
      name: 'append to a key, whose line endings stay',
      url: uiUrl(port, 'key?name=mixed'),
      open: ['Edit'],
      typed: { Value: 'a\nb\nc\nd\n' },
      meanwhile: () => api('PUT', '/v1/kv/unrelated', 'theirs'),
      stored: value('mixed'),
      expected: /"a\\r\\nb\\nc\\r\\nd\\r\\n"/,
    },
    {
      name: 'delete a key',
      url: uiUrl(port, 'key?name=other'),
      open: ['Delete'],
      meanwhile: () => api('PUT', '/v1/kv/other', 'theirs'),
      conflict: changed,
      stored: () => api('GET', '/v1/kv/?keys'),
      expected: /^(?!.*other)/,
    },
    {
      name: 'create a policy',
      url: uiUrl(port, 'access?tab=Policies'),
      open: ['New policy'],
      typed: { Name: 'taken', Description: 'mine', Rules: '' },
      bad: [{ Rules: 'key_prefx "" { policy = "deny" }' }, /"key_prefx" is not an ACL resource/],
      meanwhile: () => api('PUT', '/v1/acl/policy', { Name: 'taken' }),
      conflict: /already exists/,
      resolved: { Name: 'free' },
      stored: () => api('GET', '/v1/acl/policy/name/free'),
      expected: /mine/,
    },
    {
      name: 'create a token',
      url: uiUrl(port, 'access'),
      open: ['New token'],
      typed: { Description: 'fresh', 'Expires after': '24h' },
      bad: [{ 'Expires after': 'soon' }, /"soon"/],
      meanwhile: () => api('PUT', '/v1/acl/token', { Description: 'theirs' }),
      stored: () => api('GET', '/v1/acl/tokens'),
      expected: /^(?=.*theirs).*fresh/,
    },
    {
      name: 'edit a policy',
      url: uiUrl(port, 'access?tab=Policies'),
      open: ['ci'],
      typed: { Rules: 'service "web" { policy = "read" }' },
      bad: [{ Rules: 'service "web" { policy = "raed" }' }, /^The rule service "web" has policy = "raed". Write "read"/],
      meanwhile: () => editPolicy('theirs'),
      conflict: changed,
      stored: () => api('GET', `/v1/acl/policy/${policyId}`),
      expected: /theirs.*web/,
    },
    {
      name: 'edit a token, which does not get a removed policy back',
      url: uiUrl(port, 'access'),
      open: ['ci'],
      typed: { Description: 'pipeline' },
      meanwhile: () => api('PUT', `/v1/acl/token/${AccessorID}`, { Description: 'ci' }),
      conflict: changed,
      stored: () => api('GET', `/v1/acl/token/${AccessorID}`),
      expected: /^(?!.*"ci").*pipeline/,
    },
    {
      name: 'delete a token',
      url: uiUrl(port, 'access'),
      open: ['pipeline', 'Delete'],
      meanwhile: () => api('PUT', `/v1/acl/token/${AccessorID}`, { Description: 'in use' }),
      conflict: changed,
      stored: () => api('GET', '/v1/acl/tokens'),
      expected: /^(?!.*in use)/,
    },
    {
      name: 'delete a policy',
      url: uiUrl(port, 'access?tab=Policies'),
      open: ['ci', 'Delete'],
      meanwhile: () => editPolicy('in use'),
      conflict: changed,
      stored: () => api('GET', '/v1/acl/policies'),
      expected: /^(?!.*in use)/,
    },
  ]
  for (const each of cases) await t.test(each.name, t => runCase(t, page, each))

  const shared = await tokenWith('shared', '')
  const link =
    (...names: string[]) =>
    () =>
      api('PUT', `/v1/acl/token/${shared.AccessorID}`, { Description: 'shared', Policies: names.map(Name => ({ Name })) })
  const setRules = (Rules: string) => () => api('PUT', `/v1/acl/policy/${shared.policyId}`, { Name: 'shared', Rules })
  const expected = { 'Load theirs': /^(?!.*mine).*theirs/, 'Replace theirs': /^(?!.*theirs).*mine/ }
  const overlaps: OverlapCase[] = [
    {
      name: 'a key',
      url: uiUrl(port, 'key?name=mixed'),
      open: ['Edit'],
      typed: { Value: 'mine\nb' },
      reset: () => api('PUT', '/v1/kv/mixed', 'a\nb'),
      theirs: () => api('PUT', '/v1/kv/mixed', 'a\ntheirs'),
      stored: value('mixed'),
      expected,
    },
    {
      name: 'the rules of a policy',
      url: uiUrl(port, 'access?tab=Policies'),
      open: ['shared'],
      typed: { Rules: 'key "mine" { policy = "read" }' },
      reset: setRules(''),
      theirs: setRules('key "theirs" { policy = "deny" }'),
      stored: () => api('GET', `/v1/acl/policy/${shared.policyId}`),
      expected,
    },
    {
      name: 'the policies of a token',
      url: uiUrl(port, 'access'),
      open: ['shared'],
      typed: { free: '' },
      reset: link('shared', 'global-management'),
      theirs: link('shared'),
      stored: () => api('GET', `/v1/acl/token/${shared.AccessorID}`),
      expected: { 'Load theirs': /^(?!.*management)/, 'Replace theirs': /management.*free/ },
    },
  ]
  for (const each of overlaps) await t.test(`two edits of ${each.name}`, t => runOverlap(t, page, each))

  await t.test('a strict write refuses only the unknown words that it adds', async t => {
    const Rules = 'key_prefx "" { policy = "deny" }'
    const write = (text: string) => api('PUT', `/v1/acl/policy/${shared.policyId}?strict`, { Name: 'shared', Rules: text })
    await t.rejects(write(Rules), /^400.*key_prefx/, 'a new one is refused')
    await setRules(Rules)()
    await t.resolves(write(`${Rules} operator = "read"`), 'a stored one may stay')
  })

  await t.test('the agent refuses a write or a deletion with an outdated index', async t => {
    const stale = await tokenWith('stale', '')
    for (const path of [`acl/token/${stale.AccessorID}`, `acl/policy/${stale.policyId}`, 'peering/west'])
      await t.rejects(api('DELETE', `/v1/${path}?cas=1`), /^409/, path)
    await t.rejects(api('POST', '/v1/isthmus/offboard?cas=1', { Peer: 'west' }), /^409/, 'offboard')
    await t.rejects(api('PUT', '/v1/isthmus/partners/west?cas=1', { Inherit: true }), /^409/, 'confirm')
    const Entries = [
      { Kind: 'service-defaults', Name: 'catalog', Protocol: 'http' },
      { Kind: 'service-splitter', Name: 'catalog', Splits: [{ Weight: 100 }], ModifyIndex: 1 },
    ]
    await t.rejects(api('PUT', '/v1/isthmus/config', { Entries, Cas: true }), /^409/, 'config entries')
    await t.rejects(api('GET', '/v1/config/service-defaults/catalog'), /^404/, 'the other entry of that write is not stored')
  })

  await t.test('a reader is offered no change', async t => {
    const reader = await api<Values>('PUT', '/v1/acl/token', { Policies: [{ Name: 'builtin/global-read-only' }] })
    await press(page, 'Sign out')
    await signIn(reader['SecretID']!)
    const writes = /^(New|Create|Invite|Accept|Delete|Offboard|Unshare|Share|Open a port|Split|Edit$)/
    for (const [path, text] of Object.entries({
      peers: 'west',
      'peer?name=west': 'billing',
      'key?name=mixed': 'Size',
      access: 'stale',
      config: 'catalog',
      intentions: 'Monthly invoices',
    })) {
      await page.goto(uiUrl(port, path))
      await seen(page.locator('main'), text)
      t.same(await page.getByRole('button', { name: writes }).allInnerTexts(), [], path)
    }
    await press(page, 'Edit payments to ledger')
    await seen(dialogOf(page), 'Changes need the permission intention:write')
    t.equal(await dialogOf(page).locator('[type=submit]').count(), 0, 'a form only shows its record')
  })
  t.same(faults, [])
})
