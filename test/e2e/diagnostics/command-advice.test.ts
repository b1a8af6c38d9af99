// Runs the next steps and ways back that commands print, on a host of `up` and on a plain agent. Each must have its promised effect, and
// change no other call. The scene follows the steps of `up`, `invite`, `accept` and a first `share`.
import t from 'tap'
import { onlyDeep } from '../../support/deep.ts'
import { freePorts } from '../../support/free-ports.ts'
import { needsLinux } from '../../support/needs.ts'
import { issue } from '../../support/partner-pki.ts'
import { call, until } from '../../support/processes.ts'
import { file } from '../../support/scenes/advice-scene.ts'
import { advised } from '../../support/scenes/advised.ts'
import { ended, type Site, startCommandScene } from '../../support/scenes/command-scene.ts'
import { startDefaultAgent } from '../../support/scenes/default-agent.ts'
import { hostNamed } from '../../support/scenes/up-hosts.ts'

t.setTimeout(600_000)
const skip = needsLinux('further loopback addresses')
if (skip) {
  t.plan(0, skip)
  process.exit(0)
}
const { acme, plain, host, sidecar, appPort, working } = await startCommandScene(t)

/** A command, or a function. */
type Step = string | (() => Promise<unknown>)

interface Case {
  /** The last step prints the advice. */
  steps: Step[]
  /** The first command after this text is run. */
  advice: RegExp
  fill?: Record<string, string>
  /** Steps that must succeed after the advice, such as the command that was refused. */
  later?: Step[]
  /** The calls that differ from `usual` before the advice is followed, and afterwards. Default: none. */
  before?: RegExp
  after?: RegExp
  /** A command, and what it must print afterwards. */
  shows?: [string, RegExp]
  only?: Site
  /** True if CI runs the case. The others run in test:deep. */
  isCore?: boolean
  undo?: string[]
}

const limits = '--path /v1 --method GET --for 30d'
const usual = new Set(['in', 'out'].flatMap(way => [`${way} host read`, `${way} web read`, `${way} web admin`]))
const expiring = /host@\S+ +GET \/v1, GET \/v1\/\* +- +20/
const certificate = () => `@${file(issue('billing').cert)}`
const newGuest = () => `guest create shop --domain partners.example --caller billing=${certificate()}`

function casesAt(at: Site, other: Site): Record<string, Case> {
  const peer = other.name
  const backup = file()
  const exports = { Kind: 'exported-services', Name: 'default', Services: [{ Name: 'api', Consumers: [{ Peer: peer }] }] }
  const intentions = { Kind: 'service-intentions', Name: 'api', Sources: [{ Name: 'web', Peer: peer, Action: 'allow' }] }
  const write = `config write ${file(JSON.stringify(exports))} ${file(JSON.stringify(intentions))}`
  return {
    'why, for a revoked share with limits': {
      isCore: true,
      steps: [`unshare api --with host@${peer}`, `why host@${peer} api GET /v1`],
      advice: /to share it again/,
      before: /in host read/,
      shows: ['share api', expiring],
    },
    'why, for a revoked peer': {
      isCore: true,
      steps: [`unshare --peer ${peer}`, `why web@${peer} api GET /v1`],
      advice: /to share it again/,
      before: /in (host read|web)/,
      after: /in host read/,
    },
    'why, for a request outside a share': {
      isCore: true,
      steps: [`why host@${peer} api POST /admin`],
      advice: /to replace the paths and methods/,
      fill: { PATH: '/admin', METHOD: 'POST' },
      after: /in host/,
      shows: ['share api', /host@\S+ +POST \/admin, POST \/admin\/\* +- +20/],
    },
    'why, for a withdrawn import': {
      steps: [`unimport api@${peer} --for web`, `why web api@${peer}`],
      advice: /to allow it/,
      before: /out web/,
    },
    'why, for a closed port': {
      only: acme,
      steps: [`unimport api@${peer} --for host`, `why host api@${peer}`],
      advice: /open a port for it/,
      fill: { PORT: String(at.ports.host) },
      before: /out host read/,
    },
    'unshare, for the callers that remain': {
      steps: [`unshare api --with host@${peer}`],
      advice: /Still open: web@/,
      before: /in host read/,
      after: /in (host read|web)/,
    },
    'unimport, for the way back': { steps: [`unimport api@${peer} --for web`], advice: /To allow it/, before: /out web/ },
    'unimport, without imports': {
      isCore: true,
      steps: [`config delete --kind imported-services --name ${peer}`, `unimport api@${peer} --for web`],
      advice: /to allow none/,
      after: /out (host read|web)/,
    },
    'import, without imports': {
      steps: [`config delete --kind imported-services --name ${peer}`, `unimport api@${peer} --for web`],
      advice: /To allow only some/,
      fill: { SERVICE: 'api', CALLER: 'web' },
      after: /out host read/,
    },
    'import, for a site that a wider import admits': {
      steps: [`import *@${peer} --for web --allow-origin https://app.example`, `import api@${peer} --allow-origin ''`],
      advice: /to end it/,
      later: [`import api@${peer} --allow-origin ''`],
    },
    'status, for a port whose share has ended': {
      isCore: true,
      only: acme,
      steps: [
        () => other.must(`unshare --peer ${at.name}`),
        () => until('status reports it', async () => /Close the port.*/.exec(await at.run('status'))?.[0]),
      ],
      advice: /Close the port/,
      later: [() => reset(other, at)],
      before: /out (host read|web)/,
      after: /out host read/,
    },
    'config write, for a revoked call': {
      steps: [`unshare api --with ${peer}`, write],
      advice: /api for web@\S+ was revoked.* to lift that/,
      later: [write],
      before: /in (host read|web)/,
      after: /in host read/,
    },
    'snapshot restore, for a revoked share with limits': {
      steps: [`snapshot save ${backup}`, `unshare api --with host@${peer}`, `snapshot restore ${backup}`],
      advice: /To reopen it/,
      before: /in host read/,
      shows: ['share api', expiring],
    },
    'snapshot restore, for a withdrawn import': {
      steps: [`snapshot save ${backup}`, `unimport api@${peer} --for web`, `snapshot restore ${backup}`],
      advice: /To reopen it/,
      before: /out web/,
    },
    'snapshot restore, for the way back': {
      steps: [`snapshot save ${backup}`, 'intention create web api', `snapshot restore ${backup}`],
      advice: /To return to it/,
      after: /local/,
    },
    'intention list, for the default': {
      steps: ['intention list'],
      advice: /To change that/,
      fill: { CALLER: 'web', SERVICE: 'api', ", or set default_intention_policy in the agent's configuration.": '' },
      after: /local/,
    },
    'intention create, for a denied namesake': {
      isCore: true,
      steps: ['intention create --deny web api'],
      advice: /To deny it/,
      after: /in web/,
    },
    'intention create, for an unknown caller': {
      steps: [`unshare api --with web@${peer}`, 'intention create web api'],
      advice: /To allow it/,
      before: /in web|local/,
      after: /local/,
    },
    "intention create, for a peer's caller": {
      steps: [`unshare api --with web@${peer}`, `intention create web@${peer} api`],
      advice: /Use/,
      before: /in web/,
    },
    "intention delete, for a peer's caller": { steps: [`intention delete web@${peer} api`], advice: /use/, after: /in web/ },
    'intention create, for an expired share': {
      steps: [
        `share api --with host@${peer} --for 1s`,
        () => until('it has expired', async () => /To renew it.*/.exec(await at.run(`intention create host@${peer} api`))?.[0]),
      ],
      advice: /To renew it/,
      before: /in host read/,
      shows: ['share api', expiring],
    },
    'share, without shares': {
      steps: [`unshare --peer ${peer}`, 'share'],
      advice: /To add one/,
      fill: { 'SERVICE@PEER': `web@${peer}`, SERVICE: 'api' },
      before: /in (host read|web)/,
      after: /in host read/,
    },
    'unshare, for an app without shares': {
      only: acme,
      steps: [`share spare --app ${appPort} --source-address 127.0.0.6 --with ${peer}`, 'unshare spare'],
      advice: /To remove it, run on/,
      shows: ['catalog services', /^(?!.*spare)/s],
    },
    'drain, for the way back': {
      steps: [`drain api --peer ${peer} --wait 0`],
      advice: /To end the drain/,
      shows: [`drain --end api --peer ${peer}`, /There is no drain/],
    },
    'guest configure, without a domain': {
      isCore: true,
      steps: ['guest configure'],
      advice: /Set it with/,
      fill: { DOMAIN: 'partners.example' },
      shows: ['guest configure', /Domain: +partners\.example/],
    },
    'guest list, without guests': {
      steps: ['guest configure --domain partners.example', 'guest list'],
      advice: /To add one/,
      fill: { NAME: 'shop', CALLER: 'billing', '@FILE': certificate() },
      shows: ['guest list', /shop +billing +-/],
      undo: ['guest delete shop'],
    },
    'guest create, for a first share': {
      steps: [newGuest()],
      advice: /To share a service/,
      fill: { SERVICE: 'api' },
      shows: ['share api', /billing@shop +all/],
      undo: ['guest delete shop'],
    },
    'guest update, for the shares of a removed caller': {
      isCore: true,
      steps: [newGuest(), 'share api --with billing@shop', 'guest update shop --remove-caller billing'],
      advice: /to end them/,
      shows: ['share api', /^(?!.*\napi +billing)/s],
      undo: ['guest delete shop'],
    },
    'invite, for a name with access': {
      isCore: true,
      steps: ['share api --with web@former', 'invite former'],
      advice: /or first run/,
      later: ['invite former'],
      shows: ['share api', /^(?!.*\napi +\S+@former)/s],
      undo: ['peering offboard --name former'],
    },
    'partition create, for a token': {
      steps: ['partition create --name team'],
      advice: /token of the team's operator/,
      shows: ['acl token list --partition team', /partition-management/],
      undo: ['partition delete --force team'],
    },
    'partition delete, for its contents': {
      steps: ['partition create --name shop', 'kv put --partition shop key value', 'partition delete shop'],
      advice: /To delete all of it/,
      shows: ['partition list', /^(?!.*shop)/s],
    },
    'operator key rotate, for a copy': {
      steps: ['operator key rotate'],
      advice: /Keep a copy of the new one/,
      fill: { FILE: `${file()}.key` },
    },
  }
}

const differOnly = (at: Site, pattern = /^$/) =>
  until(`only ${pattern} differ`, async () => {
    const found = await working(at)
    const all = ['in host', 'in web', 'out host', 'out web', 'local'].flatMap(route => [`${route} read`, `${route} admin`])
    if (String(found) !== String(all.filter(each => usual.has(each) !== pattern.test(each))))
      throw new Error(`these work: ${found.join(', ')}`)
    return true
  })

async function reset(at: Site, { name: peer }: Site): Promise<void> {
  await at.must(`share api --with web@${peer} --replace`)
  await at.must(`share api --with host@${peer} --replace ${limits}`)
  await at.must(`config delete --kind imported-services --name ${peer}`)
  await at.must(`import api@${peer} --for web,host`)
  if (at === acme) await at.must(`import api@${peer} --listen ${at.ports.host}`)
  await at.must('intention delete web api')
}

await t.test('the first steps lead to calls in both directions', async t => {
  t.ok(await differOnly(acme, /host admin/), 'all calls across the peering work, and no local one')
  await Promise.all([reset(acme, plain), reset(plain, acme)])
})

for (const [at, other] of [
  [acme, plain],
  [plain, acme],
] as const) {
  for (const [name, { steps, advice, fill, later = [], before, after, shows, only = at, isCore, undo = [] }] of Object.entries(
    casesAt(at, other),
  )) {
    if (only !== at) continue
    await t.test(`${at.name}: ${name}`, { skip: !isCore && onlyDeep }, async t => {
      t.teardown(async () => {
        for (const each of undo) await at.must(each)
        await reset(at, other)
      })
      let text = ''
      for (const step of steps) text = String(await (typeof step === 'string' ? at.run(step) : step()))
      await differOnly(at, before)
      await at.follow(text, advice, fill)
      for (const step of later) await (typeof step === 'string' ? at.must(step) : step())
      if (shows) t.match(await at.must(shows[0]), shows[1], `${shows[0]} shows the effect`)
      t.ok(await differOnly(at, after), 'only the named calls have changed')
    })
  }
}

await t.test('a host of up gets a port from resolve and load', async t => {
  t.teardown(() => reset(acme, plain))
  for (const command of ['resolve api@plain', 'load api@plain']) {
    await acme.must('unimport api@plain --for host')
    await acme.follow(await acme.run(command), /To open one/)
    const port = Number((await acme.must('resolve api@plain')).split(':')[1])
    t.ok(await until('the port works', async () => (await call(port, '/v1')).status === 200), command)
  }
})

await t.test('a plain agent is advised no import --listen', async t => {
  const [port] = await freePorts(1)
  plain.start(
    advised(await plain.run('resolve api@acme'), /To give a program one/, { CALLER: 'web', PORT: `${port}`, PROGRAM: 'sleep 60' }),
  )
  t.ok(await until('the port works', async () => (await call(port!, '/v1')).status === 200), 'the step of resolve')
  const load = 'load api@acme/v1 --requests 2 --connections 1'
  t.match(await plain.run(load), /^[^\n]*on this host\.\n.*add --as CALLER/, 'load advises only --as')
  t.match(await ended(plain.start(`${load} --as web ${plain.flag}`)), { code: 0 }, 'which works')
})

await t.test('only the inviter is advised to invite again', async t => {
  const invitation = file(await acme.must('invite plain --renew'))
  t.match(await acme.run('invite plain'), /add --renew/, 'the inviter')
  t.match(await plain.follow(await plain.run('invite acme'), /and then run/, { FILE: invitation }), 'Connected to acme.', 'the partner')
  const newer = file(await acme.must('invite plain --renew'))
  t.match(await plain.follow(await plain.run(`accept ${newer}`), /To use a newer invitation/, { FILE: newer }), 'Connected', 'accept')
  t.ok(await differOnly(plain), 'all access stays')
})

await t.test("a new partner with another partner's name gets none of its access", async t => {
  const namesake = await startDefaultAgent(t, 'namesake', 'datacenter = "acme"')
  const invitation = file(await namesake.run('invite plain'))
  const fill = { FILE: invitation, OTHER_NAME: 'second' }
  t.match(await plain.follow(await plain.run(`accept ${invitation}`), /For a new partner/, fill), 'Connected to second.')
  t.notMatch(await plain.must('share'), 'second', 'nothing is shared with it')
  t.ok(await differOnly(plain), 'the first partner keeps its access')
  await plain.must('peering offboard --name second')
})

await t.test('a pending peering connects with a new token', async t => {
  const late = await startDefaultAgent(t, 'late', 'datacenter = "late"')
  await plain.must('peering generate-token --name late')
  const fill = { ' and establish the peering there again': '' }
  const token = await plain.follow(await plain.run('peering read --name late'), /a new one with/, fill)
  await late.run(`peering establish --name plain --peering-token ${token.split('\n')[0]}`)
  t.ok(await until('it is active', async () => /State: +ACTIVE/.test(await plain.must('peering read --name late'))))
  await plain.must('peering offboard --name late')
})

await t.test('a peer is cut off at the gateways while a sidecar confirms nothing', { skip: onlyDeep }, async t => {
  t.teardown(async () => {
    sidecar.child.kill('SIGCONT')
    await reset(plain, acme)
  })
  sidecar.child.kill('SIGSTOP')
  await plain.exactly(advised(await plain.run('unshare api --with web@acme'), /off at the gateways/))
  // A call that passed the gateway would wait for the stopped sidecar, and get 504.
  const outcome = await call(acme.ports.web, '/v1').then(
    ({ status }) => String(status),
    (error: NodeJS.ErrnoException) => error.code,
  )
  t.match(outcome, /^(?:403|503|ECONNRESET)$/, 'the call is refused')
  sidecar.child.kill('SIGCONT')
  t.ok(await differOnly(plain, /in (host read|web)/), 'only the calls of that peer have ended')
})

await t.test('new keys restore all access', { skip: onlyDeep }, async t => {
  const invitation = file(await acme.must('invite plain --new-keys'))
  await differOnly(plain, /^(in|out) (host read|web)/)
  await plain.follow(await plain.run(`accept ${invitation}`), /replace the keys, and repeat this command/)
  await plain.follow(await plain.run(`accept ${invitation}`), /from the same partner/, { FILE: invitation })
  t.ok(await differOnly(plain), 'the calls are as before')
})

await t.test('a host joins either cluster, and is evicted', { skip: onlyDeep }, async t => {
  for (const at of [plain, acme]) {
    const [{ address, directory, env }, [port]] = [hostNamed('second'), await freePorts(1)]
    const { stdout, stderr } = await at.exactly(`join-token create --host second ${at.flag}`)
    const joining = advised(stderr, /Next, on/, { FILE: file(stdout), ITS_ADDRESS: address, 'HOST:PORT': `127.0.0.1:${port}` })
    const second = at.start(`${joining} --foreground --data-dir ${directory}`, env)
    await until('the host is up or has failed', async () => second.log().includes('\nNext') || second.child.exitCode !== null)
    t.match(second.log(), 'second is up', `it joins ${at.name}`)
    await second.stop()
    const eviction = await at.exactly(advised(await at.run('join-token create --host second'), /first remove that host/))
    t.match(eviction.text, 'isthmus replace-keys', 'its eviction says what stays open')
    t.equal((await at.exactly(`join-token create --host second ${at.flag}`)).code, 0, 'and frees the name')
  }
})

await t.test('a plain agent serves ports once it runs all sidecars', { skip: onlyDeep }, async t => {
  const [port] = await freePorts(1)
  const importing = `import api@acme --listen ${port}`
  plain.start(advised(await plain.run(importing), / or "(?=.*sidecar --all)/))
  await plain.must(importing)
  t.ok(await until('the port works', async () => (await call(port!, '/v1')).status === 200), 'the repeated command opens the port')
  t.match(await plain.run('resolve api@acme'), `127.0.0.1:${port}`, 'and resolve finds it')
})

await t.test('a host that is down starts again with its calls', { skip: onlyDeep }, async t => {
  const text = await host.must(`down --data-dir ${host.directory}`)
  const supervisor = acme.start(advised(text, /To start it/))
  t.teardown(() => supervisor.stop())
  t.ok(await differOnly(acme), 'the calls are as before')
})

await t.test('a purged host starts anew, and its sidecars serve the new cluster', async t => {
  const runSidecar = async () => {
    const running = acme.start(`sidecar --as spare --port ${appPort} ${acme.flag}`)
    await until(
      'the sidecar is ready or refuses',
      async () => /is running|another cluster/.test(running.log()) || running.child.exitCode !== null,
    )
    await running.stop()
    return running.log()
  }
  await host.up()
  t.match(await runSidecar(), 'is running', 'the sidecar serves the first cluster')
  await host.must('down --purge --yes')
  await host.stop()
  await host.up()
  t.match(await runSidecar(), 'is running', 'it serves the next one')
})
