/** `isthmus partition`: creates, shows and deletes admin partitions. Flags and output are those of `consul partition`. */
import type { Command } from 'commander'
import { setTimeout as delay } from 'node:timers/promises'
import * as z from 'zod'
import { doing } from '../../../api-client/errors.ts'
import { UserError } from '../../../lib/user-error.ts'
import { readText } from '../../../lib/host/user-input.ts'
import { fields, show } from '../access/acl/text.ts'
import { apiPath } from '../../../api-client/api-path.ts'
import type { AgentClient } from '../../../api-client/client.ts'
import { agentCommand, checkFormat, say, withFormat, type AgentCall } from '../../command.ts'
import type { CliContext } from '../../context.ts'
import { parseDocument } from '../../../lib/text/document.ts'
import { field } from '../../../lib/text/field.ts'
import { warnOf } from '../../../api-client/client.ts'
import type { PartitionJson } from '../../../wire/api/operator.ts'

interface Flags {
  name?: string
  description?: string
  format: string
  showMeta?: boolean
  meta?: boolean
  contents?: boolean
}

const deletion = { pollMs: 100, waitMs: 120_000 } as const

export function registerPartition(program: Command, context: CliContext): void {
  const partition = program.command('partition').description('Create and manage admin partitions: a part of the cluster for each team')
  const command = (name: string, description: string, action: (call: AgentCall<Flags>) => Promise<void>) => {
    const checked = async (call: AgentCall<Flags>) => {
      checkFormat(call.flags.format)
      await action(call)
    }
    return withFormat(agentCommand<Flags>(partition, name, description, context, checked)).option('--show-meta', 'show the indexes as well')
  }
  command('create', 'Create a partition', call => create(call, nameOf(call.flags), call.flags.description))
    .option('--name <name>', 'lower-case letters, digits and dashes')
    .option('--description <text>', 'description')
  command('list', 'List the partitions that the token may see', list)
  command('read', 'Show one partition', read)
    .argument('[name]', 'name of the partition')
    .option('--meta', 'the same as --show-meta')
    .option('--contents', 'count its contents')
  command('update', 'Change the description of a partition', update)
    .option('--name <name>', 'name of the partition')
    .option('--description <text>', 'description')
  command('write', 'Create or update a partition from its definition', write).argument(
    '[file]',
    'HCL, JSON or YAML with Name and Description; - for standard input',
  )
  agentCommand<{ force?: boolean }>(partition, 'delete', 'Delete a partition, and wait until it is gone', context, remove)
    .argument('[name]', 'name of the partition')
    .option('--force', 'also delete its contents: nodes, services, keys, config entries, peerings and tokens')
}

async function create(call: AgentCall<Flags>, Name: string, Description: string | undefined): Promise<void> {
  const { client, context, sameAgent } = call
  const body = { Name, Description }
  const answer = await doing(`creating partition ${Name}`, client.call('PUT', '/v1/partition', { body }))
  const created = client.parse(answer.body)
  warnOf(answer, 'Warning', context)
  print(call, created)
  const token = `isthmus acl token create --partition ${created.Name} --policy-name partition-management${sameAgent}`
  const acls = await client.json('GET', '/v1/acl/mode').catch(() => undefined)
  if (acls?.Mode === 'off')
    context.stderr.write('Note: ACLs are off, so every caller can read and write this partition; see "isthmus acl mode"\n')
  else context.stderr.write(`next: create the token of the team's operator: ${token}\n`)
}

async function list({ client, flags, context }: AgentCall<Flags>): Promise<void> {
  const all = await doing('listing partitions', client.json('GET', '/v1/partitions'))
  const entry = (each: PartitionJson) => [`${each.Name}:`, ...fields(rowsOf(each, flags), 14, '   ')]
  show(context, checkFormat(flags.format), all, () => all.flatMap(entry).join('\n'))
}

async function read(call: AgentCall<Flags>): Promise<void> {
  print(call, await existing(call.client, argumentOf(call.args), call.flags.contents))
}

async function update(call: AgentCall<Flags>): Promise<void> {
  const { Name, Description } = await existing(call.client, nameOf(call.flags))
  await change(call, Name, call.flags.description ?? Description)
}

async function change(call: AgentCall<Flags>, Name: string, Description: string | undefined): Promise<void> {
  const body = { Name, Description }
  print(call, await doing(`updating partition ${Name}`, call.client.json('PUT', pathOf(Name), { body })))
}

async function write(call: AgentCall<Flags>): Promise<void> {
  const [file] = call.args
  if (file === undefined) throw new UserError('give the file with the definition of the partition, or - for standard input')
  const definition = parseDocument(await readText(file, call.context), file, z.record(z.string(), z.string()))
  const [name, description = ''] = [field(definition, 'name'), field(definition, 'description')]
  // Accept the index fields, so that the output of `read --format json` is valid input.
  const unknown = Object.keys(definition).find(key => !/^(?:name|description|(?:create|modify)_?index)$/i.test(key))
  if (unknown !== undefined) throw new UserError(`a partition has no ${JSON.stringify(unknown)}; write only Name and Description`)
  if (typeof name !== 'string' || name === '' || typeof description !== 'string')
    throw new UserError('a partition needs a Name, and may have a Description, both as text')
  await ((await find(call.client, name)) ? change(call, name, description) : create(call, name, description))
}

async function remove({ client, args, flags, context, sameAgent }: AgentCall<{ force?: boolean }>): Promise<void> {
  const { Name: name, CreateIndex: index } = await existing(client, argumentOf(args))
  const query = { force: flags.force ? '' : undefined }
  const answer = await doing(`deleting partition ${name}`, client.call('DELETE', pathOf(name), { query }, [409]))
  if (answer.status === 409) {
    const contents = contentLines((await find(client, name, true))?.Contents)
    const what = contents.length === 0 ? [answer.body.toString().trim()] : [`Partition ${name} is not empty. It has:`, ...contents]
    throw new UserError(
      [...what, `Nothing was deleted. To delete all of it: isthmus partition delete --force ${name}${sameAgent}`].join('\n'),
    )
  }
  const deadline = performance.now() + deletion.waitMs
  // Compare CreateIndex, because a new partition with this name may be created meanwhile.
  while ((await find(client, name))?.CreateIndex === index) {
    if (performance.now() > deadline)
      throw new UserError(`Partition ${name} is still being deleted after ${deletion.waitMs / 1000}s; read the log of the leading server`)
    await delay(deletion.pollMs)
  }
  say(context, `Partition ${name} deleted`)
}

async function find(client: AgentClient, name: string, withContents = false): Promise<PartitionJson | undefined> {
  const query = { contents: withContents ? '' : undefined }
  const { status, body } = await doing(`reading partition ${name}`, client.call('GET', pathOf(name), { query }, [404]))
  return status === 404 ? undefined : client.parse(body)
}

async function existing(client: AgentClient, name: string, withContents = false): Promise<PartitionJson> {
  const found = await find(client, name, withContents)
  if (found === undefined) throw new UserError(`There is no partition ${name}; "isthmus partition list" shows the names`)
  return found
}

function print({ context, flags }: AgentCall<Flags>, partition: PartitionJson): void {
  const contents = contentLines(partition.Contents)
  const counted = partition.Contents === undefined ? [] : contents.length === 0 ? ['Contents:     none'] : ['Contents:', ...contents]
  const lines = [...fields([['Name', partition.Name], ...rowsOf(partition, flags)], 14), ...counted]
  show(context, checkFormat(flags.format), partition, () => lines.join('\n'))
}

function rowsOf({ Description, DeletedAt, CreateIndex, ModifyIndex }: PartitionJson, flags: Flags): [string, string | undefined][] {
  const index = (value: number | undefined) => (flags.showMeta || flags.meta ? String(value ?? 0) : undefined)
  return [
    ['Description', Description ?? ''],
    ['Deleted At', DeletedAt],
    ['Create Index', index(CreateIndex)],
    ['Modify Index', index(ModifyIndex)],
  ]
}

function contentLines(contents: Record<string, number> = {}): string[] {
  return Object.entries(contents).flatMap(([kind, count]) => (count > 0 ? [`   ${kind}: ${count}`] : []))
}

function nameOf({ name }: Flags): string {
  if (!name) throw new UserError('Missing the required -name flag')
  return name
}

function argumentOf([name]: readonly string[]): string {
  if (!name) throw new UserError('give the name of the partition; "isthmus partition list" shows the names')
  return name
}

function pathOf(name: string) {
  return apiPath('/v1/partition/*', name)
}
