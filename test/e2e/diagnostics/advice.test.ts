// Runs printed advice as it is printed. Its cause must go away, and only the calls that it names may stop or begin to work.
import t from 'tap'
import { freePorts } from '../../support/free-ports.ts'
import { file, startAdviceScene, type Cluster, checked, follow } from '../../support/scenes/advice-scene.ts'
import { dayMs, issue } from '../../support/partner-pki.ts'
import { call, until } from '../../support/processes.ts'
import { onlyDeep } from '../../support/deep.ts'

t.setTimeout(300_000)
let isStrict = false
const scene = await startAdviceScene(t, ({ headers }, response) =>
  response.writeHead(isStrict && headers.host !== 'localhost' ? 400 : 200).end(),
)
const { west, east, working } = scene

interface Case {
  at?: Cluster
  /** Commands and functions that cause the advice. */
  steps: (string | (() => Promise<unknown>))[]
  /** The first command after this text of `check` is run. The text must then disappear. */
  problem?: RegExp
  /** The first command after this text of the last step's access report is run. */
  report?: RegExp
  fill?: Record<string, string>
  /** The calls that fail before the advice is followed, and those that fail afterwards. Default: none. */
  before?: RegExp
  after?: RegExp
  /** A command, and the text that it must no longer print. */
  gone?: [string, RegExp]
  /** True if CI runs the case. The others run in test:deep. */
  isCore?: boolean
  undo?: () => Promise<unknown>
}

const fromEast = (Name: string, rest: object = { Action: 'allow' }) => ({ Name, Peer: 'east', ...rest })
const billing = { Name: 'billing', Peer: 'acme', Action: 'allow' }
const onlyPublic = { Permissions: [{ Action: 'allow', HTTP: { PathExact: '/public' } }] }
const intentions =
  (name: string, ...Sources: object[]) =>
  () =>
    west.write('service-intentions', name, { Sources })
const exports = (...names: string[]) => ({
  Kind: 'exported-services',
  Name: 'default',
  Services: names.map(Name => ({ Name, Consumers: [{ Peer: 'east' }, { Peer: 'acme' }] })),
})
const configWrite = (entry: object) => `config write ${file(JSON.stringify(entry))}`
const peerAgain = async () => {
  for (const [cluster, name] of [
    [east, 'west'],
    [west, 'east'],
  ] as const) {
    await cluster.run(`peering delete --name ${name}`)
    await until('the peering is gone', async () => !(await cluster.run('peering list')).includes(name))
  }
  await scene.peer()
}
const backup = file()
const late = issue('late')
const ofEast = /web|job/

const cases: Record<string, Case> = {
  'a caller that keeps its share': {
    steps: ['unshare api --with web@east'],
    report: /job@east may call api/,
    before: /web>api/,
    after: /(web|job)>api/,
  },
  'a wildcard beside a named caller': {
    isCore: true,
    steps: [intentions('api', fromEast('*'), fromEast('web'), fromEast('old'), billing), 'unshare api --with old@east'],
    report: /\*@east may call api/,
    after: /job>api/,
  },
  'a wildcard that takes over': {
    steps: [intentions('*', fromEast('*')), configWrite({ Kind: 'service-intentions', Name: 'api', Sources: [fromEast('job'), billing] })],
    report: /Still open: web@east may call api/,
    after: /web>api/,
  },
  'the other shares of a peer': {
    isCore: true,
    steps: ['unshare api --with web@east'],
    report: /keeps its shares of files/,
    before: /web>api/,
    after: /web|job>files/,
  },
  'the default policy': {
    steps: ['intention create ops api', 'intention delete ops api'],
    report: /ops may call api by the default/,
    after: /ops>api/,
  },
  'an intention without an export': {
    steps: [configWrite(exports('files'))],
    report: /intention for web@east at api stays/,
    before: /(web|job|billing)>api/,
    after: /(web|job|billing)>api/,
    gone: ['share api', /^api +web@east/m],
  },
  'an audited denial': {
    steps: [
      () =>
        west.write('service-intentions', 'api', {
          Meta: { 'isthmus-audit': 'true' },
          Sources: [fromEast('web', { Action: 'deny' }), fromEast('job'), billing],
        }),
    ],
    problem: /denial is only audited/,
    after: /web>api/,
    undo: () => west.api('DELETE', 'config/service-intentions/api'),
  },
  'a share that expires': {
    steps: ['share api --with web@east --path /public --for 1h'],
    problem: /web@east expires/,
    before: /web>api/,
    after: /web>api/,
    undo: () => west.api('DELETE', 'config/service-intentions/api'),
  },
  'a route to a service that is not shared': {
    steps: [
      intentions('files', fromEast('job'), billing),
      configWrite({ Kind: 'service-router', Name: 'api', Routes: [{ Destination: { Service: 'files' } }] }),
    ],
    report: /share it, too/,
    before: /web/,
    undo: () => west.api('DELETE', 'config/service-router/api'),
  },
  'a refused upstream': {
    at: east,
    steps: ['import api@west files@west --for web'],
    report: /job has api@west as an upstream/,
    before: /job/,
    after: /job>files/,
  },
  'an import that overlaps': {
    at: east,
    steps: ["import '*@west' --for web,job", 'import api@west --for web', 'unimport api@west --for web'],
    report: /web may call \*@west/,
    after: /web/,
  },
  'deleted imports': {
    at: east,
    steps: ['import api@west --for web', 'config delete --kind imported-services --name west'],
    report: /may now call west/,
    after: ofEast,
  },
  'a host name that leaves the mesh': {
    isCore: true,
    at: east,
    steps: ['import api@west --for web --host api.west.example', 'config delete --kind imported-services --name west'],
    report: /api.west.example no longer leads.* all other calls to west/,
    after: ofEast,
  },
  'imports without a peering': {
    isCore: true,
    at: east,
    steps: ['import api@south --for web --host api.south.example'],
    problem: /no such peering/,
  },
  'upstream-closed': {
    at: east,
    steps: ['import api@west files@west --for web'],
    problem: /job may not call its upstream api@west/,
    before: /job/,
    after: /job>files/,
  },
  'a port for a share that has ended': {
    at: east,
    steps: [
      () => west.run('share api --with host@east'),
      'import api@west files@west --for web,job',
      async () => {
        const importing = east.run(`import api@west --listen ${(await freePorts(1))[0]}`)
        await until('the sidecar is registered', async () => 'host-sidecar-proxy' in (await east.api('GET', 'agent/services')))
        await east.proxy('host-sidecar-proxy')
        await importing
      },
      () => west.run('unshare api --with host@east,web@east,job@east'),
    ],
    problem: /Close the port/,
    before: /(web|job)>api/,
    after: /(web|job)>api/,
  },
  'a sidecar that is gone': {
    steps: [() => west.register('api', scene.appPort, [], { ID: 'api-2' }), 'intention create --deny other api'],
    report: /Not confirmed/,
    // The advice says to run it at the sidecar's agent.
    fill: { deregister: `deregister --http-addr 127.0.0.1:${west.http}` },
    gone: ['intention delete other api', /Not confirmed/],
  },
  'member-mismatch': {
    steps: ['share api --with web@east --members api-1', intentions('api', fromEast('job', onlyPublic), fromEast('web'), billing)],
    problem: /api-0 of api is not a shared member/,
    before: /job>api/,
    after: /job>api/,
  },
  'host-rejected': {
    isCore: true,
    steps: [
      intentions('api', fromEast('*', onlyPublic), fromEast('job'), billing),
      async () => {
        isStrict = true
        for (let i = 0; i < 10; i++) await call(scene.ports['ops>api']!, '/', { headers: { host: 'api.example' } })
      },
    ],
    problem: /api has answered all requests for the Host/,
    before: /./,
    after: /files|web/,
    undo: async () => (isStrict = false),
  },
  'guest-unserved, without the caller': {
    steps: ['share api --with orders@acme'],
    problem: /acme has no caller orders/,
    fill: { FILE: file(issue('orders').cert) },
  },
  'guest-unserved, without a domain': {
    steps: ['config delete --kind mesh --name mesh'],
    problem: /guests have no domain/,
    fill: { DOMAIN: 'partners.example' },
    before: /billing/,
  },
  'guest-unserved, for TCP': { steps: [configWrite(exports('api', 'files', 'ops'))], problem: /acme cannot call ops/ },
  'certificate-expiring': {
    steps: [`guest update acme --caller billing=@${file(issue('billing', { notAfterMs: Date.now() + dayMs }).cert)}`],
    problem: /certificate of billing .* expires/,
  },
  'no backup': { steps: [], problem: /No backup is on record/, fill: { FILE: file() } },
  'a restored share': {
    steps: [`snapshot save ${backup}`, 'config delete --kind service-intentions --name api', `snapshot restore ${backup}`],
    report: /web@east may call api/,
    after: /web>api/,
  },
  'a share that a restore keeps closed': {
    steps: [`snapshot save ${backup}`, 'unshare api --with web@east', `snapshot restore ${backup}`],
    report: /Stays closed: api for web@east/,
    before: /web>api/,
  },
  'restored guest settings': {
    steps: [
      'guest configure --domain old.example',
      `snapshot save ${backup}`,
      'guest configure --domain partners.example',
      `snapshot restore ${backup}`,
    ],
    report: /To set them again/,
    before: /billing/,
  },
  'a certificate of a guest that a restore keeps closed': {
    steps: [
      `guest update acme --caller late=@${file(late.cert)}`,
      `snapshot save ${backup}`,
      `guest update acme --remove ${late.fingerprint}`,
      `snapshot restore ${backup}`,
    ],
    report: /Stays closed: the guest acme with a certificate of late/,
    fill: { NAME: 'late', FILE: file(late.cert) },
    gone: ['share api --with late@acme', /has no caller/],
  },
  'a share with an unknown caller of a guest': {
    steps: ['share api --with stock@acme'],
    report: /acme has no caller stock/,
    fill: { FILE: file(issue('stock').cert) },
    gone: ['share api --with stock@acme', /has no caller/],
  },
  'a restored peering': {
    steps: [`snapshot save ${backup}`, 'peering delete --name acme', `snapshot restore --with-deleted ${backup}`],
    report: /deleted after the backup are back/,
    fill: { NAME: 'acme' },
    after: /billing/,
    undo: async () => {
      await west.run('unshare --peer acme --lift')
      await west.run(`snapshot restore --with-deleted ${backup}`)
    },
  },
  'guest-certificate': {
    steps: [
      () => west.write('file-system-certificate', 'broken', { Certificate: file(), PrivateKey: file() }),
      () => west.api('PUT', 'config', { Kind: 'mesh', Guests: { Domain: 'partners.example', Certificate: 'broken' } }),
    ],
    problem: /certificate that the mesh gateway on west presents/,
    fill: { '--cert-file PATH': `--cert-file ${file(scene.presented.cert)}`, '--key-file PATH': `--key-file ${file(scene.presented.key)}` },
  },
  'a deleted peering': {
    steps: ['peering delete --name east'],
    report: /intentions for east stay/,
    before: ofEast,
    after: ofEast,
    gone: ['share', /@east +all/],
    undo: peerAgain,
  },
  'access-orphaned': {
    isCore: true,
    steps: ['peering delete --name east'],
    problem: /no peering east, but/,
    before: ofEast,
    after: ofEast,
    undo: peerAgain,
  },
  'a peering that the peer has ended': {
    steps: [() => east.run('peering delete --name west')],
    problem: /peering with east has ended/,
    before: ofEast,
    after: ofEast,
    undo: peerAgain,
  },
}

const all = await working()
const failOnly = (pattern = /^$/) =>
  until(`only ${pattern} fail`, async () => {
    const found = await working()
    if (String(found) !== String(all.filter(each => !pattern.test(each)))) throw new Error(`these work: ${found.join(' ')}`)
    return true
  })

async function reset(): Promise<void> {
  // These two requests lift all revocations.
  await east.api('PUT', 'isthmus/imports', { Services: ['*@west', 'api@west', 'files@west'], Callers: ['*', 'web', 'job'] })
  await west.api('DELETE', 'isthmus/shares', { Peers: ['east', 'acme'], Lift: true })
  await east.api('DELETE', 'config/imported-services/west')
  await west.api('DELETE', 'config/service-intentions/*')
  await west.api('PUT', 'config', exports('api', 'files'))
  for (const each of ['api', 'files']) await intentions(each, fromEast('web'), fromEast('job'), billing)()
  await failOnly()
}

for (const [name, { at = west, steps, problem, report, fill, before, after, gone, undo, isCore }] of Object.entries(cases)) {
  await t.test(name, { skip: !isCore && onlyDeep }, async t => {
    t.teardown(async () => {
      await undo?.()
      await reset()
    })
    let text = ''
    for (const step of steps) text = String(await (typeof step === 'string' ? at.run(step) : step()))
    await failOnly(before)
    await follow(problem ? await checked(at, problem, true) : text, (problem ?? report)!, fill)
    if (problem) t.ok(await checked(at, problem, false), 'the problem is gone')
    if (gone) t.notMatch(await at.run(gone[0]), gone[1], 'the cause is gone')
    t.ok(await failOnly(after), 'only the named calls have changed')
  })
}
