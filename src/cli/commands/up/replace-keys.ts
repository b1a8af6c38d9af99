/** `isthmus replace-keys`: replaces the secrets that a copy of this host has. Apps, shares and imported ports stay. */
import type { Command } from 'commander'
import { adviceFields, advise, advised, isthmus } from '../../../lib/text/advice.ts'
import { apiPath } from '../../../api-client/api-path.ts'
import { doing } from '../../../api-client/errors.ts'
import { UserError } from '../../../lib/user-error.ts'
import { type KeyReplacement, replaceKeysPath } from '../../../wire/cluster/ca-api.ts'
import { printAccess } from '../../access-report.ts'
import { agentCommand, say } from '../../command.ts'
import type { CliContext } from '../../context.ts'
import { poll } from '../../poll.ts'
import { listedOnce } from '../diagnostics/check/result.ts'
import { completeSummary } from '../diagnostics/top/top.ts'
import { converge } from './converge.ts'
import { dataDirFlag, demandRoot, findHost } from './find-host.ts'
import { type Host, accessors } from './host.ts'
import type { Runner } from './runner.ts'
import { Systemd, installedDirectory } from './systemd.ts'
import { joinedHosts, rejoinSteps } from './join.ts'
import { evictPath } from '../../../wire/sharing/access-report.ts'

export function registerReplaceKeys(program: Command, context: CliContext): void {
  agentCommand<{ dryRun?: boolean; dataDir?: string }>(
    program,
    'replace-keys',
    'Replace the keys of this host, after it was copied',
    context,
    async call => {
      const { flags } = call
      const { host: found, supervisor } = await findHost(flags, context)
      const host = found.exists && (flags.dataDir !== undefined || found.agentUrl === call.client.address) ? found : undefined
      if (!host && flags.dataDir !== undefined)
        throw new UserError(`"isthmus up" has set up nothing in ${found.directory}. Correct --data-dir.`)
      if (host?.settings.joined)
        throw new UserError(`The first host of ${host.settings.joined.cluster} has the keys. Run this command there.`)
      if (host && !supervisor && installedDirectory() === host.directory) demandRoot()
      if (host && !flags.dryRun) supervisor?.demandSameRelease()
      // A copy of any host has, or can read, the tokens of the joined hosts.
      for (const Name of host ? await joinedHosts(host.client()) : []) {
        await doing(`evicting ${Name}`, host!.client().call('POST', evictPath, { body: { Name, DryRun: flags.dryRun } }))
        say(
          context,
          flags.dryRun ? `Would evict ${Name}, which must then join again.` : `Evicted ${Name}. To add it again, ${rejoinSteps(Name)}.`,
        )
      }
      // The tokens go first, because a copied one could fetch a backup with the new keys.
      if (host && !flags.dryRun) await doing('replacing the tokens', replaceOwnSecrets(host, supervisor ?? new Systemd(host, context)))
      const client = host?.client() ?? call.client
      const others = await client.json('GET', '/v1/acl/tokens').catch(() => [])
      const result = await doing('replacing the keys', client.json('POST', replaceKeysPath, { body: { DryRun: flags.dryRun } }))
      say(context, resultLines(result, call.sameAgent).join('\n'))
      if (!result.Access) return
      // A host of `up` has the anonymous token, the management token and those of its proxies.
      if (others.length > (host ? 2 + Object.keys(accessors).length : 0)) result.Access.Open.push(host ? otherTokens : allTokens)
      printAccess(call, [result.Access])
      if (!result.Access.IsEnforced || result.Inviters.some(each => !each.IsTold))
        throw new UserError('The keys are replaced here, but the former ones may still work elsewhere. Take the steps above.')
    },
  )
    .option('--dry-run', 'change nothing, and name the partners that would have to act')
    .option(...dataDirFlag)
}

const otherTokens = { Text: 'a copy has the ACL tokens that you created.', ...advise('Replace them', ['isthmus', 'acl', 'token', 'list']) }
const allTokens = {
  Text: 'a copy has the ACL tokens and the cluster key.',
  ...adviceFields(advised`Replace them: ${isthmus`acl token list`}, and ${isthmus`operator key rotate`}`),
}

function resultLines({ Inviters, Absent }: KeyReplacement, sameAgent: string): string[] {
  if (Absent)
    return [
      ...Inviters.map(({ Name }) => `Would need a new invitation from ${Name}.`),
      ...Absent.map(name => `Would miss the change: ${name}`),
      'Would replace the keys, and close all open connections.',
      'Dry run: nothing was changed.',
    ]
  return [
    'The keys are replaced. Apps, shares and imported ports stay.',
    ...Inviters.map(({ Name, IsTold }) =>
      IsTold
        ? `${Name} no longer accepts the former keys.`
        : `${Name} could not be told, so a copy may still call it and answer its calls. Contact its operator now.`,
    ),
    ...(Inviters.length === 0
      ? []
      : [
          `This host needs a new invitation from ${listedOnce(Inviters.map(each => each.Name))}. If you have none, ask for: isthmus invite YOUR_NAME --new-keys`,
          'An inviter whose release lacks that flag uses --renew, which cuts the copy off only when you accept.',
          `Next: isthmus accept FILE --renew${sameAgent}`,
        ]),
  ]
}

/** Replaces the management token, the tokens of the proxies and the cluster key, and restarts the host's processes with them. */
async function replaceOwnSecrets(host: Host, runner: Runner): Promise<void> {
  const before = host.client()
  const listPeers = () => host.client().json('GET', '/v1/peerings')
  const connected = new Set((await listPeers()).flatMap(each => (each.State === 'ACTIVE' ? each.Name : [])))
  const { Description, Policies } = await before.json('GET', '/v1/acl/token/self')
  // After a move, the cluster also has the management token of the former machine.
  const tokens = await before.json('GET', '/v1/acl/tokens')
  const former = tokens.flatMap(each => (each.Description === Description ? each.AccessorID : []))
  const { SecretID } = await before.json('PUT', '/v1/acl/token', { body: { Description, Policies } })
  host.write('agent/management-token', `${SecretID}\n`, 0o600)
  for (const id of [...former, ...Object.values(accessors)])
    await host.client().call('DELETE', apiPath('/v1/acl/token/*', id), {}, [403, 404])
  const { addNewKey, keyFileOf } = await import('../../../agent/state/store/cluster-key.ts')
  addNewKey(keyFileOf(host.path('agent')))
  host.settings.applied &&= { ...host.settings.applied, agent: '', gateway: '', sidecars: '' }
  await converge(host, runner)
  const proxiesFollow = async () =>
    (await completeSummary(host.client(), { limit: 1000 })).summary.proxies.every(each => each.state === 'up')
  await poll(proxiesFollow, 30_000)
  await poll(async () => (await listPeers()).every(each => each.State === 'ACTIVE' || !connected.has(each.Name)), 15_000)
}
