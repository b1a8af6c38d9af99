/** `isthmus services`: registers services with the agent, and exports them to peers and partitions. */
import type { Command } from 'commander'
import { apiPath } from '../../../api-client/api-path.ts'
import { warnOf } from '../../../api-client/client.ts'
import { doing } from '../../../api-client/errors.ts'
import { decode } from '../../../lib/shape.ts'
import { UserError } from '../../../lib/user-error.ts'
import { checkServiceDefinition } from '../../../mesh/catalog/registration.ts'
import { FileService } from '../../../mesh/catalog/service.ts'
import { definitionsOf, type Definition } from '../../../registration/service-file.ts'
import { agentCommand, collectPairs, collectTexts, say, wholeNumber } from '../../command.ts'
import type { CliContext } from '../../context.ts'
import { field } from '../../../lib/text/field.ts'
import { registerExport } from './services-export.ts'
import { asksNothing, describeIssue } from '../../../mesh/config/newer-features.ts'

interface RegisterFlags {
  id?: string
  name?: string
  kind?: string
  port?: number
  address?: string
  socket?: string
  tag?: string[]
  meta?: Record<string, string>
  taggedAddress?: Record<string, string>
}

export function registerServices(program: Command, context: CliContext): void {
  const services = program.command('services').description('Register services with the agent, and export them to peers and partitions')
  registerRegister(services, context)
  agentCommand<{ id?: string }>(services, 'deregister', 'Deregister services from the agent', context, async call => {
    const { client, flags, args } = call
    if (flags.id === undefined && args.length === 0) throw new UserError('Service deregistration requires at least one argument or -id.')
    const ids = flags.id === undefined ? (await definitionsOf(args, context)).map(idOf) : [flags.id]
    for (const id of ids) {
      await doing(`deregistering service ${JSON.stringify(id)}`, client.call('PUT', apiPath('/v1/agent/service/deregister/*', id)))
      say(context, `Deregistered service: ${id}`)
    }
  })
    .argument('[files...]', 'files with the definitions; - for standard input')
    .option('--id <id>', 'ID of the service')
  registerExport(services, context)
}

function registerRegister(services: Command, context: CliContext): void {
  agentCommand<RegisterFlags>(services, 'register', 'Register services with the agent', context, async call => {
    const { client, flags, args } = call
    if (args.length === 0 && flags.name === undefined) throw new UserError('Service registration requires at least one argument or flags.')
    if (args.length > 0 && flags.name !== undefined) throw new UserError('give either files or flags, not both')
    const definitions = args.length > 0 ? await definitionsOf(args, context, refuseInvalid) : [fromFlags(flags)]
    for (const definition of definitions) {
      const name = textOf(definition, 'name')
      const registered = client.call('PUT', '/v1/agent/service/register', { body: definition })
      warnOf(await doing(`registering service ${JSON.stringify(name)}`, registered), name, context)
      say(context, `Registered service: ${name}`)
    }
  })
    .argument('[files...]', 'HCL, JSON or YAML with "service" or "services"; - for standard input')
    .option('--name <name>', 'name of the service')
    .option('--id <id>', 'id; default: the name')
    .option('--kind <kind>', 'kind; only for proxies and gateways')
    .option('--port <port>', 'port', wholeNumber)
    .option('--address <address>', 'address; default: that of the node')
    .option('--socket <path>', 'unix socket, instead of address and port')
    .option('--tag <tag>', 'tag; repeatable', collectTexts)
    .option('--meta <key=value>', 'metadata; repeatable', collectPairs)
    .option('--tagged-address <name=address:port>', 'tagged address; repeatable', collectPairs)
}

function fromFlags(flags: RegisterFlags): Definition {
  const tagged = Object.entries(flags.taggedAddress ?? {}).map(([name, text]) => {
    const match = /^(?:\[([^\]]+)\]|([^:]+)):(\d+)$/.exec(text)
    if (!match) throw new UserError(`-tagged-address ${name}=${text}: write it as name=address:port`)
    return [name, { Address: match[1] ?? match[2], Port: Number(match[3]) }]
  })
  const all: Definition = {
    ID: flags.id,
    Name: flags.name,
    Kind: flags.kind,
    Port: flags.port,
    Address: flags.address,
    SocketPath: flags.socket,
    Tags: flags.tag,
    Meta: flags.meta,
    TaggedAddresses: tagged.length > 0 ? Object.fromEntries(tagged) : undefined,
  }
  return Object.fromEntries(Object.entries(all).filter(([, value]) => value !== undefined))
}

/** Checks a definition as the agent does, so that nothing is registered if one of several is invalid. */
function refuseInvalid(definition: Definition, file: string): void {
  const decoded = decode(FileService, definition, { blocks: true, ignores: asksNothing })
  const problem = decoded.ok
    ? // Allow script checks here, because only the agent knows whether it accepts them.
      checkServiceDefinition(decoded.value, 'api')?.trimEnd()
    : decoded.issues.map(describeIssue).join('; ')
  if (problem === undefined) return
  const name = textOf(definition, 'name')
  throw new UserError(`${file}: service ${JSON.stringify(name)}: ${problem}\nNothing was registered.`)
}

function textOf(definition: Definition, key: string): string {
  const value = field(definition, key)
  return typeof value === 'string' ? value : ''
}

function idOf(definition: Definition): string {
  return textOf(definition, 'id') || textOf(definition, 'name')
}
