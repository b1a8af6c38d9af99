/** `isthmus share --app` and `isthmus remove-app`. The agent does the work (agent/operations/apps/README.md). */
import type { Command } from 'commander'
import { certificatesOfFile } from '../../../agent/operations/apps/ca-file.ts'
import { readSmallFile, readStdin } from '../../../lib/host/user-input.ts'
import { UserError } from '../../../lib/user-error.ts'
import { parseAppUrl } from '../../../mesh/catalog/app-url.ts'
import { appsPath } from '../../../wire/sharing/apps.ts'
import { type AgentCall, agentCommand, checkFormat, say, withFormat } from '../../command.ts'
import type { CliContext } from '../../context.ts'
import { hostOperation } from '../../host-operation.ts'

export interface AppFlags {
  app?: string
  appCa?: string
  appServerName?: string
  sourceAddress?: string
}

/** Returns the fields that an app adds to a share. The URL is parsed here too, so that a password in it is sent nowhere. */
export async function appFields({ flags, args, context }: AgentCall<AppFlags>): Promise<object | undefined> {
  const { app, appCa, appServerName, sourceAddress } = flags
  if (app === undefined) {
    const given = { '--app-ca': appCa, '--app-server-name': appServerName, '--source-address': sourceAddress }
    for (const [flag, value] of Object.entries(given))
      if (value !== undefined)
        throw new UserError(`${flag} needs --app URL. For an app that is shared already, repeat the address that "isthmus status" shows.`)
    return undefined
  }
  const { url } = parseAppUrl(app)
  const CA = appCa && certificatesOfFile(appCa, appCa === '-' ? await readStdin(context) : readSmallFile(appCa))
  return { Name: args.join(), URL: url, CA, ServerName: appServerName, SourceAddress: sourceAddress }
}

/** Suggests a port for the partner's `--listen` that needs no privileges. */
export function suggestedPort(app: string): number {
  const { port, protocol } = parseAppUrl(app)
  return port >= 1024 ? port : protocol === 'tcp' ? 10_000 + port : 8080
}

export function registerRemoveApp(program: Command, context: CliContext): void {
  const summary = 'Remove an app of "share --app" that has no shares'
  const command = agentCommand<{ dryRun?: boolean; format: string }>(program, 'remove-app <name>', summary, context, async call => {
    const { flags, args } = call
    const format = checkFormat(flags.format)
    const result = await hostOperation(call, 'remove-app', 'DELETE', appsPath, { Name: args[0], DryRun: flags.dryRun })
    say(
      context,
      format === 'json' ? JSON.stringify(result) : [...result.Diff, ...(flags.dryRun ? ['Dry run: nothing was changed.'] : [])].join('\n'),
    )
  })
  withFormat(command).option('--dry-run', 'show the changes without making them')
}
