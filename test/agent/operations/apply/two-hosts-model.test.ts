// Two hosts apply files that differ for a while. Callers and terms change, time passes, and operators revoke, reopen and restore.
import t from 'tap'
import { parseAccessFile } from '../../../../src/agent/operations/apply/access-file.ts'
import { applyFiles } from '../../../../src/agent/operations/apply/apply-files.ts'
import { parseDuration } from '../../../../src/lib/duration.ts'
import type { ListedFile } from '../../../../src/wire/sharing/apply.ts'
import { runSeed, seeded } from '../../../support/seeded.ts'
import { type Backup, ModelCluster } from './model-cluster.ts'

const hosts = ['host', 'second']
const shares = ['host@acme', 'job@acme', 'host@globex'].map(caller => `api ${caller}`)
/** The callers of the import `db@acme`. The caller `host` is listed as a port. */
const importers = ['host', 'web', 'job']
const keys = [...shares, ...importers]
const shareTerms = ['', ', path: /a', ', for: 1h', ', path: /a, for: 1h', ', for: 2h']
const pairOf = (key: string) => (importers.includes(key) ? 'db' : key.split('@')[1]!)

let nowMs = Date.now()
Date.now = () => nowMs

/** By key: the terms of the listed items, as YAML. */
type Items = Map<string, string>

const parsed = new Map<string, ListedFile>()
async function fileOf(path: string, items: Items): Promise<ListedFile> {
  const listed = shares.filter(key => items.has(key)).map(key => `{ with: ${key.split(' ')[1]}${items.get(key)} }`)
  const callers = ['web', 'job'].filter(each => items.has(each))
  const terms = `${items.has('host') ? ', listen: auto' : ''}${callers.length > 0 ? `, for: [${callers.join()}]` : ''}`
  const text = `apps: [{ name: api, app: 80, shares: [${listed.join()}] }]\nimports: [${terms && `{ service: db@acme${terms} }`}]`
  if (!parsed.has(path + text)) parsed.set(path + text, await parseAccessFile(text, path))
  return parsed.get(path + text)!
}

const counts = {
  'barred items listed': 0,
  'after a restore': 0,
  relistings: 0,
  'withdrawn items reopened': 0,
  'returning values of for': 0,
}

async function simulate(seed: number): Promise<void> {
  const random = seeded(seed)
  const pick = <T>(all: readonly T[]) => all[Math.floor(random() * all.length)]!
  const cluster = new ModelCluster(['acme', 'globex'])
  const [isSingleFile, hasFaults] = [random() < 0.3, random() < 0.5]
  const listed = new Map(hosts.map(host => [host, new Map() as Items]))
  const trace: string[] = []
  const check = (isTrue: unknown, text: string) => {
    if (!isTrue) throw new Error(`seed ${seed}: ${text}\n${trace.join('\n')}`)
  }
  const isOpen = (key: string) => cluster.open.shares[key]?.isOpen ?? cluster.open.imports['db@acme']?.callers.includes(key) ?? false
  /** The callers that files must not open. */
  const barred = new Set<string>()
  const endedPairs = new Set<string>()
  /** The callers that a run has found missing in its single file. */
  const removed = new Set<string>()
  /** By key and value of `for`: when it ends. */
  const endsMs = new Map<string, number>()
  const forgetEnds = (key: string) => ['1h', '2h'].forEach(ttl => endsMs.delete(key + ttl))
  let [backup, wasRestored, hasTimePassed]: [Backup | undefined, boolean, boolean] = [undefined, false, false]

  function end(key: string, isExpiry: boolean): void {
    if (importers.includes(key)) cluster.editImport('db@acme', { remove: [key] }, 'command')
    else cluster.unshare(key, 'command', isExpiry)
    removed.delete(key)
    endedPairs.add(pairOf(key))
    for (const each of keys) if (pairOf(each) === pairOf(key) && !isOpen(each)) barred.add(each)
  }

  async function run(host: string): Promise<void> {
    const fault = hasFaults ? pick(['none', 'none', 'crash', 'crash after', 'refusal'] as const) : 'none'
    const items = listed.get(host)!
    const file = await fileOf(isSingleFile ? '/access.yaml' : `/access/${pick(['a', 'b'])}.yaml`, items)
    const before = new Map(keys.map(key => [key, { wasOpen: isOpen(key), expiresAt: cluster.open.shares[key]?.expiresAt }]))
    const recorded = new Set(Object.keys(cluster.records[host]?.shares ?? {}))
    cluster.fail(fault, Math.floor(random() * 12))
    const listing = { path: isSingleFile ? file.path : '/access', files: [file] }
    const result = await applyFiles(cluster.apiOf(host), listing, { node: host, signal: new AbortController().signal }).catch(
      () => undefined,
    )
    trace.push(`run on ${host} with ${fault}: ${JSON.stringify([...items])}`, ...cluster.restart().map(each => `  ${each}`))

    for (const [key, { wasOpen, expiresAt: formerExpiry }] of before) {
      const isOpened = !wasOpen && isOpen(key)
      if (barred.has(key) && items.has(key) && !wasOpen) counts[wasRestored ? 'after a restore' : 'barred items listed'] += 1
      if (isOpened && barred.has(key)) {
        check(removed.has(key), `${key} stays closed`)
        check(!result || result.Warnings.some(each => each.includes('reopens it')), `the relisting of ${key} is reported`)
        counts.relistings += 1
        barred.delete(key)
      }
      if (isOpened && removed.has(key)) forgetEnds(key)
      if (isOpened && recorded.has(key)) counts['withdrawn items reopened'] += 1
      if (isOpened) removed.delete(key)
      if (isSingleFile && !items.has(key)) removed.add(key)
      const mustOpen = items.has(key) && !hasFaults && !wasRestored && !hasTimePassed && !endedPairs.has(pairOf(key))
      if (mustOpen) check(isOpen(key), `${key} is open, whatever the other host has withdrawn`)

      const [ttl] = /\dh/.exec(items.get(key) ?? '') ?? []
      const { expiresAt } = cluster.open.shares[key] ?? {}
      if (!ttl || !expiresAt || expiresAt === formerExpiry) continue
      if (endsMs.has(key + ttl)) counts['returning values of for'] += 1
      else endsMs.set(key + ttl, nowMs + parseDuration(ttl)!)
      check(Date.parse(expiresAt) <= Math.max(endsMs.get(key + ttl)!, nowMs + 1000), `${key} is not extended`)
    }
  }

  for (let step = 0; step < 60; step += 1) {
    const [host, key] = [pick(hosts), pick(keys)]
    const kind = pick([
      'list',
      'list',
      'list',
      'unlist',
      'sync',
      'run',
      'run',
      'run',
      'run',
      'revoke',
      'reopen',
      'wait',
      'backup',
      'restore',
    ])
    trace.push(`${kind} ${key} ${host}`)
    nowMs += 2000
    if (kind === 'run') await run(host)
    else if (kind === 'list') listed.get(host)!.set(key, importers.includes(key) ? '' : pick(shareTerms))
    else if (kind === 'unlist') listed.get(host)!.delete(key)
    else if (kind === 'sync') for (const each of hosts) listed.set(each, new Map(listed.get(host)))
    else if (kind === 'backup') backup = cluster.backup()
    else if (kind === 'restore' && backup && random() < 0.5) {
      cluster.restore(backup)
      wasRestored = true
    } else if (kind === 'revoke' && isOpen(key)) end(key, false)
    else if (kind === 'reopen' && shares.includes(key) && !isOpen(key) && barred.has(key)) {
      cluster.share(key, { Replace: true })
      barred.delete(key)
      forgetEnds(key)
    } else if (kind === 'wait' && random() < 0.5) {
      nowMs += 50 * 60_000
      hasTimePassed = true
    }
    for (const each of shares) if (isOpen(each) && Date.parse(cluster.open.shares[each]!.expiresAt ?? '') <= nowMs) end(each, true)
  }
}

void t.test('files open nothing that was revoked or has expired, except by relisting it in a single file', async t => {
  const runs = process.env['ISTHMUS_DEEP'] === '1' ? 10_000 : 300
  for (let seed = 0; seed < runs; seed += 1) await simulate(runSeed * runs + seed)
  for (const [name, count] of Object.entries(counts)) t.ok(count > 0, `the runs had ${count} ${name}`)
})
