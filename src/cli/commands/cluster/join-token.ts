/** `isthmus join-token`: lets agents of other hosts join this cluster, and workloads enrol. */
import { Option, type Command } from 'commander'
import { doing } from '../../../api-client/errors.ts'
import { formatDuration } from '../../../lib/duration.ts'
import { noAddress } from '../../../lib/net/address.ts'
import { UserError } from '../../../lib/user-error.ts'
import { containerAdvice, decodeJoinToken, loopbackAdvice } from '../../../wire/cluster/join-token.ts'
import { apiPath } from '../../../api-client/api-path.ts'
import type { JoinTokenJson } from '../../../wire/api/operator.ts'
import { agentCommand, checkFormat, commaSeparated, durationMs, say, table, wholeNumber, withFormat } from '../../command.ts'
import type { CliContext } from '../../context.ts'
import { printNotes } from '../../known-names.ts'

interface CreateFlags {
  ttl: number
  uses: number
  node?: string
  service?: string[]
  host?: string
  format: string
}

export function registerJoinToken(program: Command, context: CliContext): void {
  const token = program.command('join-token').description('Let agents, workloads and gateways join this cluster')
  const create = agentCommand<CreateFlags>(
    token,
    'create',
    'Create a token for --join: of an agent, a workload or gateway (--service), or "up" (--host)',
    context,
    async ({ client, flags }) => {
      const format = checkFormat(flags.format)
      const body = { TTL: formatDuration(flags.ttl), Uses: flags.uses, Node: flags.node, Services: flags.service, Host: flags.host }
      const answer = await doing('creating a join token', client.json('POST', '/v1/operator/join-token', { body }))
      say(context, format === 'json' ? JSON.stringify(answer) : answer.JoinToken)
      const created = decodeJoinToken(answer.JoinToken, flags.host ? 'host' : flags.service ? 'workload' : 'agent')
      const advice = loopbackAdvice(created) ?? containerAdvice(created)
      if (advice !== undefined) printNotes(context, [advice])
      if (!flags.host) return
      // Either all gateways of a cluster are public, or none. A join that breaks this rule fails, and uses up the file.
      const gateways = await client.json('GET', apiPath('/v1/catalog/service/*', 'mesh-gateway')).catch(() => [])
      const isPublic = gateways.some(each => each.ServiceTaggedAddresses?.wan?.Address !== noAddress)
      const next = `isthmus up --join FILE --bind ITS_ADDRESS${isPublic ? ' --public HOST:PORT' : ''}`
      context.stderr.write(
        `This file gives full control of the cluster. It works once, until ${answer.ExpirationTime}.\nNext, on ${flags.host}: ${next}\n`,
      )
    },
  )
  withFormat(create)
    .addOption(new Option('--ttl <duration>', 'how long hosts may join with it').argParser(durationMs).default(3_600_000, '1h'))
    .option('--uses <number>', 'how many hosts may join with it', wholeNumber, 1)
    .option('--node <name>', 'the only node that may join with it')
    .addOption(
      new Option('--service <name>', 'enrol a workload as these services, or as mesh-gateway; comma-separated or repeated')
        .argParser<string[]>(commaSeparated)
        .conflicts('node'),
    )
    .addOption(new Option('--host <name>', 'add a host with this name by "isthmus up --join"').conflicts(['node', 'service']))

  const list = agentCommand<{ format: string }>(token, 'list', 'List the join tokens', context, async ({ client, flags }) => {
    const format = checkFormat(flags.format)
    const tokens = await doing('listing join tokens', client.json('GET', '/v1/operator/join-tokens'))
    if (format === 'json') return say(context, JSON.stringify(tokens))
    if (tokens.length === 0) return say(context, 'There are no join tokens.')
    const rows = tokens.map(each => [
      each.ID,
      `${each.Used} of ${each.Uses}`,
      each.Services ? `<service ${each.Services.join(',')}>` : each.Node || '<any>',
      stateOf(each),
    ])
    say(context, table([['ID', 'Used', 'Node', 'Expires'], ...rows]))
  })
  withFormat(list)

  agentCommand(token, 'revoke <id>', 'Revoke a join token, and list what it has admitted', context, async ({ client, args }) => {
    const id = idOf(args[0] ?? '')
    if (id === '') throw new UserError('Name the token to revoke; "isthmus join-token list" shows the ids')
    await doing('revoking the join token', client.call('DELETE', apiPath('/v1/operator/join-token/:id', id)))
    say(context, `Revoked the join token ${id}`)
  })

  agentCommand(token, 'reinstate <id>', 'Restore a join token that a wrong clock expired', context, async ({ client, args }) => {
    const id = idOf(args[0] ?? '')
    if (id === '') throw new UserError('Name the token to reinstate; "isthmus join-token list" shows the ids')
    const asking = client.json('PUT', apiPath('/v1/operator/join-token/:id/reinstate', id))
    say(context, `The join token ${id} is valid until ${(await doing('reinstating the join token', asking)).ExpirationTime}`)
  })
}

/** Returns the ID of a join token. If the user passed the whole token, extracts the ID, so that the secret reaches no URL or message. */
function idOf(text: string): string {
  if (!text.startsWith('eyJ')) return text
  return /"JoinSecret":"([\w-]+)\./.exec(Buffer.from(text, 'base64').toString())?.[1] ?? ''
}

function stateOf({ ExpirationTime: end, ExpiredEarly }: JoinTokenJson): string {
  if (ExpiredEarly) return `${end} (expired early, by a wrong clock)`
  return Date.parse(end) <= Date.now() ? `${end} (expired)` : end
}
