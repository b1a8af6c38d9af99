/**
 * `isthmus config`: reads, writes and deletes config entries. Modules that need the entries' schemas are imported on demand, because
 * building those takes a fifth of the time of `config read`.
 */
import type { Command } from 'commander'
import { apiPath } from '../../../../api-client/api-path.ts'
import { warnOf } from '../../../../api-client/client.ts'
import { doing } from '../../../../api-client/errors.ts'
import { UserError } from '../../../../lib/user-error.ts'
import { agentCommand, say, wholeNumber } from '../../../command.ts'
import type { ListFlags } from './list.ts'
import type { WriteFlags } from './write.ts'
import type { CliContext } from '../../../context.ts'
import { field } from '../../../../lib/text/field.ts'
import { isMissing, printNotes } from '../../../known-names.ts'
import { warnOfDetached } from '../../../detached-proxies.ts'

interface CasFlags {
  cas?: boolean
  modifyIndex?: number
  partition?: string
}

export function registerConfig(program: Command, context: CliContext): void {
  const config = program.command('config').description('Read and write config entries')
  registerWrite(config, context)
  registerDelete(config, context)
  agentCommand<{ kind?: string; name?: string }>(config, 'read', 'Show one config entry as JSON', context, async call => {
    const { kind, name } = kindAndName(call.flags)
    const entry = await doing(`reading config entry ${kind}/${name}`, call.client.json('GET', entryPath(kind, name)))
    // The hash is too large for a JSON number, and only meaningful inside the agent.
    const { Hash: _hash, ...rest }: Record<string, unknown> = entry
    say(context, JSON.stringify(rest, undefined, 4))
  })
    .option('--kind <kind>', 'for example service-defaults')
    .option('--name <name>', 'name of the entry')
  agentCommand<ListFlags>(config, 'list', 'List all config entries, or the names of those of a kind', context, async call =>
    (await import('./list.ts')).listEntries(call),
  )
    .option('--kind <kind>', 'for example service-defaults')
    .option('--output-dir <directory>', 'save the entries in this new directory, as files for "config write"')
    .option('--with-revocations', 'with --output-dir: write the revocations into the entries as denials, for another cluster')
    .option('--filter <expression>', 'only entries that match this filter expression')
}

function registerWrite(config: Command, context: CliContext): void {
  const command = agentCommand<CasFlags & WriteFlags>(config, 'write', 'Create or replace config entries', context, async call =>
    (await import('./write.ts')).writeEntries(call, casOf(call.flags)),
  )
  withCas(command.argument('[files...]', 'files or directories of HCL, JSON or YAML, or a JSON list of entries; - for standard input'))
    .option('--prune', 'also delete the entries that the files lack; needs a directory')
    .option('--dry-run', 'show the differences and who gains or loses access, and change nothing')
    .option('--exit-code', 'like --dry-run, and exit with 2 if an entry differs')
}

function registerDelete(config: Command, context: CliContext): void {
  interface Flags extends CasFlags {
    kind?: string
    name?: string
    filename?: string
  }
  const command = agentCommand<Flags>(config, 'delete', 'Delete a config entry', context, async given => {
    const { kind, name, partition } = await which(given.flags, context)
    const cas = casOf(given.flags)
    const call = (await import('./write.ts')).inPartition(given, partition)
    const wasMissing = await isMissing(call.client, entryPath(kind, name))
    const answer = await doing(
      `deleting config entry ${kind}/${name}`,
      call.client.call('DELETE', entryPath(kind, name), { query: { cas } }),
    )
    if (call.client.parse(answer.body) === false) throw new UserError(`Config entry not deleted: ${kind}/${name}`)
    warnOf(answer, `${kind}/${name}`, context)
    // The warnings say why an entry remains. The token may lack the permission to read it.
    const rest = await call.client.call('GET', entryPath(kind, name)).catch(() => undefined)
    say(context, `Config entry ${rest ? 'kept, at least in part' : 'deleted'}: ${kind}/${name}`)
    if (kind === 'service-intentions') await warnOfDetached(call, [name])
    if (wasMissing)
      printNotes(context, [`there was no such entry, so nothing changed; "isthmus config list -kind ${kind}" shows the names`])
  })
  withCas(command)
    .option('--kind <kind>', 'for example service-defaults')
    .option('--name <name>', 'name of the entry')
    .option('--filename <file>', 'file with the entry, instead of --kind and --name')
}

async function which(
  flags: { kind?: string; name?: string; filename?: string; partition?: string },
  context: CliContext,
): Promise<{ kind: string; name: string; partition?: string | undefined }> {
  if (flags.filename === undefined && !flags.kind) throw new UserError('Must specify the -kind or -filename parameter')
  if (flags.filename === undefined) return kindAndName(flags)
  const { entryName, partitionOfFile, readEntry } = await import('./documents.ts')
  const entry = await readEntry(flags.filename, context)
  const kind = field(entry, 'kind')
  if (typeof kind !== 'string') throw new UserError(`${flags.filename} does not contain a kind/Kind key at the top level`)
  return { kind, name: entryName(entry, kind), partition: partitionOfFile(entry, flags) }
}

function withCas(command: Command): Command {
  return command
    .option('--cas', 'only if --modify-index is the index of the last change')
    .option('--modify-index <index>', 'index for --cas; 0: only if there is no such entry', wholeNumber)
}

function casOf(flags: CasFlags): number | undefined {
  if (!flags.cas && flags.modifyIndex) throw new UserError('Cannot specify -modify-index without -cas')
  return flags.cas ? (flags.modifyIndex ?? 0) : undefined
}

function kindAndName(flags: { kind?: string; name?: string }): { kind: string; name: string } {
  if (!flags.kind) throw new UserError('Must specify the -kind parameter')
  if (!flags.name) throw new UserError('Must specify the -name parameter')
  return { kind: flags.kind, name: flags.name }
}

function entryPath(kind: string, name: string) {
  return apiPath('/v1/config/:kind/:name', kind, name)
}
