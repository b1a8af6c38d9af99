// The plan and its execution against a model of a cluster, with random edits of a directory, revocations, refusals and crashes.
import t from 'tap'
import { parseAccessFile } from '../../../../src/agent/operations/apply/access-file.ts'
import { applyFiles } from '../../../../src/agent/operations/apply/apply-files.ts'
import { endedItems } from '../../../../src/agent/operations/diagnostics/file-problems.ts'
import { Applied } from '../../../../src/mesh/apply/applied-files.ts'
import type { ListedFile } from '../../../../src/wire/sharing/apply.ts'
import { runSeed, seeded } from '../../../support/seeded.ts'
import { ModelCluster } from './model-cluster.ts'

const peers = ['acme', 'globex', 'initech']
const names = ['a', 'b', 'c'].map(each => `/access/${each}.yaml`)
const keys = peers.flatMap(peer => [`api host@${peer}`, `db@${peer}`])
const shareTerms = ['', ', path: /a', ', path: /b', ', for: 1h', ', path: /a, for: 1h']
const importTerms = [', listen: auto', ', listen: auto, for: web', ', for: web', ', for: [web, job]', '']

let nowMs = Date.now()
Date.now = () => nowMs

/** By key: the terms of a file's items, as YAML. */
type Items = Map<string, string>

function textOf(items: Items): string {
  const shares = [...items].flatMap(([key, terms]) => (key.startsWith('api') ? `{ with: ${key.split('@')[1]}${terms} }` : []))
  const imports = [...items].flatMap(([key, terms]) => (key.startsWith('db') ? `{ service: ${key}${terms} }` : []))
  return `apps: [{ name: api, app: 80, shares: [${shares.join()}] }]\nimports: [${imports.join()}]`
}

const parsed = new Map<string, ListedFile>()
async function parse(path: string, text: string): Promise<ListedFile> {
  if (!parsed.has(path + text)) parsed.set(path + text, await parseAccessFile(text, path))
  return parsed.get(path + text)!
}

const apply = (cluster: ModelCluster, files: ListedFile[], path = '/access') =>
  applyFiles(cluster.apiOf('host'), { path, files }, { node: 'host', signal: new AbortController().signal })

async function simulate(seed: number, counts: Record<string, number>): Promise<void> {
  const random = seeded(seed)
  const pick = <T>(all: readonly T[]) => all[Math.floor(random() * all.length)]!
  const cluster = new ModelCluster(peers)
  const files = new Map(names.map(name => [name, { items: new Map() as Items, isBroken: false, exists: true }]))
  const lives = new Map<string, { isRevoked: boolean; hasLeft: boolean; expiresMs?: number }>()
  const trace: string[] = []
  const check = (isTrue: unknown, text: string) => {
    if (!isTrue) throw new Error(`seed ${seed}: ${text}\n${trace.join('\n')}`)
  }
  const filesWith = (key: string) =>
    [...files].flatMap(([name, file]) => (file.exists && !file.isBroken && file.items.has(key) ? name : []))
  const listing = () =>
    Promise.all(
      [...files]
        .filter(([, file]) => file.exists)
        .map(async ([path, file]) => (file.isBroken ? { path, error: 'broken', apps: [], imports: [] } : parse(path, textOf(file.items)))),
    )
  cluster.share('api own@acme', { Replace: true })

  async function run(): Promise<void> {
    const fault = pick(['none', 'none', 'none', 'crash', 'crash after', 'refusal'] as const)
    const [listed, before, recorded] = [await listing(), new Map(keys.map(key => [key, cluster.stateOf(key)])), cluster.record]
    if (listed.length === 0) return
    nowMs += 10_000
    cluster.fail(fault, Math.floor(random() * 12))
    trace.push(`run with ${fault}`)
    await apply(cluster, listed).catch(() => {})
    trace.push(...cluster.restart().map(each => `  ${each}`))
    check(cluster.stateOf('api own@acme'), 'a share that no file has listed is left alone')

    for (const key of keys) {
      const [listedIn, state] = [filesWith(key), cluster.stateOf(key)]
      const life = lives.get(key) ?? { isRevoked: false, hasLeft: false }
      const expiresMs = Date.parse(cluster.open.shares[key]?.expiresAt ?? '') || undefined
      if (life.isRevoked) check(!state, `${key} stays closed`)
      if (life.isRevoked && listedIn.length > 0) counts[life.hasLeft ? 'closed items moved' : 'closed items listed']! += 1
      if (state && life.expiresMs && expiresMs) check(expiresMs < life.expiresMs + 5000, `${key} is not extended`)
      if (state && life.expiresMs && expiresMs && !before.get(key)) counts['expiries moved']! += 1
      if (state && expiresMs) life.expiresMs ??= expiresMs
      lives.set(key, { ...life, hasLeft: !state && (life.hasLeft || listedIn.length === 0) })

      const owner = files.get((recorded.shares[key] ?? recorded.imports[key])?.file ?? '')
      const isHeld = (owner?.exists && owner.isBroken) || listedIn.length > 1
      if (isHeld) check(state === before.get(key), `${key} keeps its state in a broken file or a conflict`)
      if (isHeld && state) counts['held items']! += 1
      if (fault !== 'none' || isHeld) continue
      if (listedIn.length === 0) check(!state, `${key} is withdrawn`)
      else {
        const isReported = [...endedItems(cluster.record, cluster.open)].some(each => each.text.includes(key.replace(' ', ' for ')))
        const terms = files.get(listedIn[0]!)!.items.get(key)!
        check(isReported || state === expectedState(key, terms), `${key} has its listed terms, or is reported as ended: ${state}`)
        check(!isReported || life.isRevoked || cluster.hadFault, `${key} has not ended without a cause`)
      }
    }
    if (fault !== 'none') return
    await apply(cluster, listed)
    check(cluster.restart().length === 0, 'a second run changes nothing')
  }

  for (let step = 0; step < 60; step += 1) {
    const [name, key, kind] = [
      pick(names),
      pick(keys),
      pick(['list', 'list', 'unlist', 'move', 'break', 'delete', 'revoke', 'widen', 'run', 'run', 'run']),
    ]
    const file = files.get(name)!
    if (kind === 'run') await run()
    else trace.push(`${kind} ${key} ${name}`)
    if (kind === 'list' || kind === 'move') {
      const former = [...files.values()].find(each => each.items.has(key))
      const terms = kind === 'move' && former ? former.items.get(key)! : pick(key.startsWith('api') ? shareTerms : importTerms)
      if (kind === 'move') former?.items.delete(key)
      if (kind === 'move' && random() < 0.5) await run()
      Object.assign(file, { exists: true }).items.set(key, terms)
      trace.push(`  ${name} has ${key}${terms}`)
    } else if (kind === 'unlist') file.items.delete(key)
    else if (kind === 'break') file.isBroken = !file.isBroken && random() < 0.5
    else if (kind === 'delete') Object.assign(file, { exists: false, isBroken: false }).items.clear()
    else if (kind === 'widen' && key.startsWith('api') && cluster.stateOf(key)) cluster.share(key, { ReplaceRequests: true })
    else if (kind === 'revoke' && cluster.stateOf(key)) {
      const closer = pick(['command', 'config'] as const)
      if (key.startsWith('api')) cluster.unshare(key, closer, random() < 0.5)
      else cluster.editImport(key, { remove: ['host', 'web', 'job'] }, closer)
      lives.get(key)!.isRevoked = true
    }
  }
}

function expectedState(key: string, terms: string): string {
  if (key.startsWith('api')) return JSON.stringify([/\/\w/.exec(terms) ?? [], terms.includes('1h')])
  const callers = terms.match(/web|job/g) ?? []
  const hasPort = terms.includes('listen')
  return JSON.stringify([[...callers, ...(hasPort || callers.length === 0 ? ['host'] : [])].sort(), hasPort])
}

void t.test('nothing that was closed is opened, and a complete run leaves the listed state', async t => {
  const counts = { 'closed items listed': 0, 'closed items moved': 0, 'expiries moved': 0, 'held items': 0 }
  const runs = process.env['ISTHMUS_DEEP'] === '1' ? 10_000 : 300
  for (let seed = 0; seed < runs; seed += 1) await simulate(runSeed * runs + seed, counts)
  for (const [name, count] of Object.entries(counts)) t.ok(count > 0, `the runs had ${count} ${name}`)
})

void t.test('an import that a config entry has closed stays closed when its file lists a withdrawn port again', async t => {
  const cluster = new ModelCluster(peers)
  const list = async (terms: string) => apply(cluster, [await parse(names[0]!, `imports: [{ service: db@acme, ${terms} }]`)])
  await list('listen: auto')
  await list('for: web')
  cluster.editImport('db@acme', { remove: ['web'] }, 'config')
  for (const run of ['first', 'second']) {
    await list('listen: auto, for: web')
    t.equal(cluster.stateOf('db@acme'), undefined, `after the ${run} run`)
  }
})

void t.test('a record of a17ccfc carries over into a directory', async t => {
  const cluster = new ModelCluster(peers)
  cluster.share('api host@acme', { Replace: true, Paths: ['/a'], TTL: '1h' })
  const { expiresAt } = cluster.open.shares['api host@acme']!
  cluster.records['host'] = Applied.parse({
    file: '/access.yaml',
    shares: {
      'api host@acme': { flags: '--path /a --for 1h', ttl: '1h', stored: '/a|||expires' },
      'api host@globex': { flags: '', stored: '|||' },
    },
    ports: { 'db@acme': '--listen 127.0.0.1:auto' },
  })
  const acme = await parse(
    names[0]!,
    textOf(
      new Map([
        ['api host@acme', ', path: /a, for: 1h'],
        ['db@acme', ', listen: auto'],
      ]),
    ),
  )
  await apply(cluster, [acme, { path: names[1]!, error: 'broken', apps: [], imports: [] }])
  const { Warnings } = await apply(cluster, [acme, await parse(names[1]!, textOf(new Map([['api host@globex', '']])))])
  t.equal(cluster.open.shares['api host@acme']!.expiresAt, expiresAt, 'the expiry stays')
  t.same([cluster.stateOf('api host@globex'), cluster.stateOf('db@acme')], [undefined, undefined], 'the revoked share and port stay closed')
  t.equal(Warnings.filter(each => each.includes('stays closed')).length, 2, 'and are reported')
})

void t.test('the closed and departed items of 18b2707 get histories, which a second host consults', async t => {
  const cluster = new ModelCluster(peers)
  const expiresAt = new Date(nowMs + 600_000).toISOString()
  cluster.records['removed'] = Applied.parse({
    shares: { 'api web@acme': { flags: '' } },
    departed: {
      'api web@globex': { isClosed: true },
      'db@acme': { isClosed: true },
      'api host@initech': { isClosed: false, ttl: '1h', expiresAt },
    },
  })
  const items = [...peers.map(peer => [`api host@${peer}`, ', for: 1h'] as const), ['db@acme', ', for: web'] as const]
  await apply(cluster, [await parse(names[0]!, textOf(new Map(items)))])
  for (const key of ['api host@acme', 'api host@globex', 'db@acme']) t.equal(cluster.stateOf(key), undefined, `${key} stays closed`)
  t.equal(cluster.open.shares['api host@initech']!.expiresAt, expiresAt, 'a share that returns keeps its expiry')
})

void t.test("a host's wrong clock does not extend a share that moves", async t => {
  const cluster = new ModelCluster(peers)
  cluster.clockOffsetMs = 86_400_000
  const fileOf = (at: number, keyOfItem: string) => parse(names[at]!, textOf(new Map([[keyOfItem, ', for: 1h']])))
  await apply(cluster, [await fileOf(0, 'api host@acme')])
  const { expiresAt } = cluster.open.shares['api host@acme']!
  await apply(cluster, [await fileOf(0, 'api host@globex')])
  await apply(cluster, [await fileOf(1, 'api host@acme')])
  t.equal(cluster.open.shares['api host@acme']!.expiresAt, expiresAt)
})

void t.test('a failure stays on record while a retry runs', async t => {
  const cluster = new ModelCluster(peers)
  const files = [await parse(names[0]!, textOf(new Map([['api host@acme', '']])))]
  for (const fault of ['refusal', 'crash'] as const) {
    cluster.fail(fault, 5)
    await apply(cluster, files).catch(() => {})
    cluster.restart()
    t.same(cluster.record.failures, ['The app api is not applied: refused'], `after a ${fault}`)
  }
})

void t.test("the edit of one file leaves a command's terms in the others", async t => {
  const cluster = new ModelCluster(peers)
  const fileOf = (at: number, terms: string) => parse(names[at]!, textOf(new Map([[`api host@${peers[at]}`, terms]])))
  await apply(cluster, [await fileOf(0, ''), await fileOf(1, '')])
  cluster.share('api host@acme', { Paths: ['/narrowed'] })
  const files = [await fileOf(0, ''), await fileOf(1, ', path: /b')]
  const pathsOf = (peer: string) => cluster.open.shares[`api host@${peer}`]!.terms!.paths
  await applyFiles(
    cluster.apiOf('host'),
    { path: '/access', files },
    { node: 'host', signal: new AbortController().signal, unchanged: new Set([names[0]!]) },
  )
  t.same([pathsOf('acme'), pathsOf('globex')], [['/narrowed'], ['/b']])
  await apply(cluster, files)
  t.same(pathsOf('acme'), [], 'until their own file is applied')
})
