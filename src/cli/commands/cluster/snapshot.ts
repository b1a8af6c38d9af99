/**
 * `isthmus snapshot`: saves all data of a cluster to a file, and restores it. An existing file is replaced only once the new one is
 * complete. With a management token, saving and restoring include all secrets. If the user can read the cluster key, which encrypts the
 * stored secrets, `save` adds that key to the file, and `restore` may replace the CA.
 */
import type { Command } from 'commander'
import { createHash } from 'node:crypto'
import { join, parse } from 'node:path'
import { withCommands } from '../../../lib/text/advice.ts'
import type { ReadArchive } from '../../../agent/state/backup/archive-with-key.ts'
import type { Saved } from '../../../agent/state/backup/saved-state.ts'
import { doing } from '../../../api-client/errors.ts'
import { messageOf } from '../../../lib/errors.ts'
import { replaceFile } from '../../../lib/host/replace-file.ts'
import { UserError } from '../../../lib/user-error.ts'
import { readFile } from '../../../lib/host/user-input.ts'
import type { RestoreReport } from '../../../wire/sharing/access-report.ts'
import { agentCommand, checkFormat, commaSeparated, say, table, withFormat } from '../../command.ts'
import type { AgentClient } from '../../../api-client/client.ts'
import { keysOfAgent } from '../../cluster-key.ts'
import type { CliContext } from '../../context.ts'
import { withFlags } from '../../with-flags.ts'

interface Meta {
  ID: string
  Size: number
  Index: number
  Term: number
  Version: number
}

export function registerSnapshot(program: Command, context: CliContext): void {
  const snapshot = program.command('snapshot').description('Save and restore all data of the cluster')
  agentCommand<{ appendFilename?: string[]; withoutKey?: true }>(snapshot, 'save', 'Save all data to a file', context, async call => {
    const file = await withFacts(fileOf(call.args), call.flags.appendFilename ?? [], call.client)
    const found = await keysOfAgent(call.client)
    const keys = call.flags.withoutKey ? undefined : found?.keys
    const query = { 'without-key': call.flags.withoutKey || keys ? 'true' : undefined }
    const { body } = await doing('saving snapshot', call.client.call('GET', '/v1/snapshot', { query }))
    const archive = await doing('verifying snapshot', opened(body))
    const { withKey } = await import('../../../agent/state/backup/archive-with-key.ts')
    const content = keys ? await withKey(archive, keys, Date.now()) : body
    try {
      replaceFile(file, content, 0o600)
    } catch (error) {
      const text = `Error writing snapshot file: ${messageOf(error)}; no snapshot was saved, and a former ${file} is unchanged`
      throw new UserError(text, 1, { cause: error })
    }
    say(context, `Saved and verified snapshot to index ${String(archive.meta['Index'])}`)
    if (keys) say(context, 'It contains the cluster key, which decrypts all secrets in it: protect it like a private key')
    else if (!(await keyOf(archive))) say(context, 'It contains all secrets of the cluster: keep it like a key')
    else if (found) {
      const why = call.flags.withoutKey ? '' : ` (${found.problem})`
      // Unless the user asked to omit the key, warn on standard error, because a scheduled backup often discards standard output.
      const to = call.flags.withoutKey ? context.stdout : context.stderr
      to.write(
        `It does not contain the cluster key ${found.id}${why}, which a restore of the CA and the peerings on another host needs: keep a copy of ${found.file}\n`,
      )
    }
  })
    .argument('[file]')
    .option(
      '--append-filename <facts>',
      'add the version or datacenter of the agent to the file name: version, dc or version,dc',
      commaSeparated,
    )
    .option('--without-key', 'leave out the cluster key: the secrets in the file stay sealed')
  agentCommand<{ withDeleted?: true }>(snapshot, 'restore', 'Replace all data of the cluster with a snapshot', context, async call => {
    const body = readFile(fileOf(call.args))
    const found = await keysOfAgent(call.client)
    const { Seal } = await import('../../../agent/state/store/seal.ts')
    const proof = found?.keys && new Seal(found.keys).prove(createHash('sha256').update(body).digest())
    const query = { 'key-proof': proof, 'with-deleted': call.flags.withDeleted && 'true', format: 'json' }
    const answer = await doing('restoring snapshot', call.client.call('PUT', '/v1/snapshot', { body, query }))
    say(context, 'Restored snapshot')
    const { Lines, Replaced, Commands }: RestoreReport = answer.headers['content-type']?.includes('json')
      ? call.client.parse(answer.body)
      : { Lines: answer.body.toString().match(/.+/g) ?? [] }
    for (const line of Lines) say(context, withFlags(withCommands(line, Commands), call))
    if (Replaced) context.stderr.write(`${withFlags(withCommands(Replaced, Commands), call)}\n`)
  })
    .argument('[file]')
    .option('--with-deleted', 'also restore deleted tokens, peerings and partitions, and delete newer tokens and peerings')
  withFormat(snapshot.command('inspect').description('Show what a snapshot contains').argument('[file]')).action(
    async (file: string | undefined, flags: { format: string }) => inspect(fileOf(file === undefined ? [] : [file]), flags.format, context),
  )
}

/** Applies --append-filename: `backup.snap` becomes `backup-1.16.4-dc1.snap`, for example. */
async function withFacts(file: string, asked: readonly string[], client: AgentClient): Promise<string> {
  const other = asked.find(each => each !== 'version' && each !== 'dc')
  if (other !== undefined) throw new UserError(`-append-filename takes version and dc, not ${JSON.stringify(other)}`)
  if (asked.length === 0) return file
  const { Config } = await doing('querying agent', client.json('GET', '/v1/agent/self'))
  const facts = [...(asked.includes('version') ? [Config.Version] : []), ...(asked.includes('dc') ? [Config.Datacenter] : [])]
  const { dir, name, ext } = parse(file)
  return join(dir, `${[name, ...facts].join('-')}${ext}`)
}

async function inspect(file: string, format: string, context: CliContext): Promise<void> {
  const shape = checkFormat(format)
  const { meta, saved } = await doing('reading snapshot', opened(readFile(file)))
  const { ID, Size, Index, Term, Version } = meta as unknown as Meta
  const stats = countsOf(saved)
  const total = stats.reduce((sum, each) => sum + each.Sum, 0)
  const key = await keyOf({ meta, saved })
  if (shape === 'json') {
    say(
      context,
      JSON.stringify({ Meta: { ID, Size, Index, Term, Version }, ClusterKey: key, Stats: stats, TotalSize: total }, undefined, 3),
    )
    return
  }
  const rows = Object.entries({ ID, Size, Index, Term, Version }).map(([name, value]) => [` ${name}`, String(value)])
  if (key)
    rows.push([
      ' Cluster key',
      `${key.IDs.join(', ')} (${key.Included ? 'in the file' : 'not in the file: a restore needs it in the key file of the agent'})`,
    ])
  const line = [' ----', '----', '----']
  const counted = stats.map(each => [` ${each.Name}`, String(each.Count), String(each.Sum)])
  say(context, `${table(rows)}\n\n${table([[' Type', 'Count', 'Size'], line, ...counted, line, [' Total', '', String(total)]])}`)
}

/**
 * Returns the IDs of the cluster keys that decrypt the archive's secrets, and whether it includes the key. Returns undefined if the archive
 * has no encrypted secrets.
 */
async function keyOf({ meta, saved }: ReadArchive): Promise<{ IDs: string[]; Included: boolean } | undefined> {
  const { parseKeys } = await import('../../../agent/state/store/cluster-key.ts')
  const { keyIdsOf } = await import('../../../agent/state/store/sealed-records.ts')
  const { secretsOf } = await import('../../../agent/state/catalog/keys.ts')
  const included = meta['ClusterKey']
  if (typeof included === 'string')
    return {
      IDs: parseKeys(included, 'the key in the archive')
        .slice(0, 1)
        .map(({ id }) => id),
      Included: true,
    }
  const ids = new Set(saved.flatMap(({ key, value }) => keyIdsOf(value, secretsOf(key) ?? [])))
  return ids.size === 0 ? undefined : { IDs: [...ids], Included: false }
}

/** Parses an archive. The parser is imported on demand, so that other commands start faster. */
async function opened(archive: Buffer): Promise<ReadArchive> {
  const { readArchive } = await import('../../../agent/state/backup/archive-with-key.ts')
  return readArchive(archive)
}

interface Stat {
  Name: string
  Sum: number
  Count: number
}

/** Counts the records of each kind, and the bytes of their keys and values. The largest kind comes first. */
function countsOf(entries: readonly Saved[]): Stat[] {
  const stats = new Map<string, Stat>()
  for (const { key, value } of entries) {
    const name = key.split('/', 1)[0]!
    const stat = stats.get(name) ?? { Name: name, Sum: 0, Count: 0 }
    stats.set(name, { Name: name, Sum: stat.Sum + Buffer.byteLength(key) + value.length, Count: stat.Count + 1 })
  }
  return [...stats.values()].sort((a, b) => b.Sum - a.Sum || (a.Name < b.Name ? -1 : 1))
}

function fileOf(args: string[]): string {
  const [file, ...more] = args
  if (file === undefined) throw new UserError('Missing FILE argument')
  if (more.length > 0) throw new UserError(`Too many arguments (expected 1, got ${args.length})`)
  return file
}
