/** The webhooks of `isthmus up`. Their URLs are secrets: each is stored only in a file of the agent's user, and is never printed. */
import type { Command } from 'commander'
import { rmSync } from 'node:fs'
import type { AgentClient } from '../../../api-client/client.ts'
import { hookUrl } from '../../../lib/net/hook-url.ts'
import { UserError } from '../../../lib/user-error.ts'
import { notifyTestPath, type AgentProblem } from '../../../wire/views/status.ts'
import { readTextValue } from '../../command.ts'
import { completeSummary } from '../diagnostics/top/top.ts'
import { hideHookUrls, hooks } from './hook-arguments.ts'
import { hookFile } from './host.ts'
import type { Phases, Up } from './step.ts'

/** A flag is false for its --no- form. */
export interface NotifyFlags {
  notify?: string | false
  heartbeat?: string | false
  notifyTest?: boolean
}

export function withNotifyFlags(command: Command): Command {
  return command
    .option('--notify <url>', 'post to this webhook when a problem begins or ends; @FILE keeps the URL out of the process list')
    .option('--no-notify', 'stop posting, and delete the URL')
    .option('--heartbeat <url>', 'request this URL every minute, so that an outside monitor notices a dead host; also @FILE')
    .option('--no-heartbeat', 'stop the heartbeat, and delete the URL')
    .option('--notify-test', 'send a test message and a heartbeat, and fail unless problems would be posted')
}

export async function notifyStep({ host, flags, context, warn, fail }: Up<NotifyFlags>): Promise<Phases> {
  const given = new Map<(typeof hooks)[number], string>()
  for (const hook of hooks) {
    const flag = flags[hook]
    if (flag === false) host.settings[hook] = undefined
    if (flag === false || flag === undefined) continue
    const url = await readUrl(flag, `--${hook}`, context).catch((error: unknown) => fail(error, `--${hook} has no effect`))
    if (url === undefined) continue
    if (!host.settings[hook] || host.read(hookFile(hook)) !== url) given.set(hook, url)
    host.settings[hook] = true
  }
  hideHookUrls()
  if (flags.notifyTest && !hooks.some(hook => host.settings[hook])) throw new UserError('This host has no webhook. Add --notify URL.')
  return {
    async install() {
      if (given.size > 0) host.makeDirectory('agent', 0o700)
      for (const [hook, url] of given) host.write(hookFile(hook), url, 0o600)
    },
    async finish() {
      for (const hook of hooks) if (flags[hook] === false) rmSync(host.path(hookFile(hook)), { force: true })
    },
    needsServer: flags.notifyTest === true,
    async verify() {
      if (given.size === 0 && !flags.notifyTest) return {}
      const failures = await host.client().json('POST', notifyTestPath)
      if (host.settings.joined && host.settings.notify) failures.push(...(await serverFailures(host.client())))
      for (const { Text, Advice } of failures) (flags.notifyTest ? fail : warn)(new UserError(`${Text} ${Advice}`))
      if (failures.length > 0) return {}
      const { notify, heartbeat, joined } = host.settings
      const ofJoined = joined ? " This host posts only that it has lost the first one, which posts the cluster's problems." : ''
      return {
        lines: [notify ? `The webhook has accepted a test message.${ofJoined}` : '', heartbeat ? 'The heartbeat was accepted.' : ''],
      }
    },
  }
}

/** A joined host relies on a server to post the cluster's problems. */
async function serverFailures(client: AgentClient): Promise<AgentProblem[]> {
  const { problems } = (await completeSummary(client, { limit: 10_000, causes: 'true' })).summary
  const failing = problems.filter(({ kind, cause }) => kind === 'notify-failing' && cause !== 'heartbeat')
  return failing.map(({ text, advice }) => ({ Text: text, Advice: advice }))
}

async function readUrl(value: string, flag: string, context: Up<NotifyFlags>['context']): Promise<string> {
  if (/^@https?:/i.test(value)) throw new UserError(`${flag} takes a URL without @, or @FILE.`)
  const url = hookUrl(await readTextValue(value, `the URL of ${flag}`, context))
  if (!url) throw new UserError(`${flag} needs one http or https URL, or @FILE with one.`)
  return `${url.href}\n`
}
