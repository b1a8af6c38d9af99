/** `isthmus acl mode` and `isthmus acl report`: the steps from a cluster without ACLs to one that enforces them. */
import type { Command } from 'commander'
import { doing } from '../../../../api-client/errors.ts'
import { UserError } from '../../../../lib/user-error.ts'
import type { AclModeJson } from '../../../../wire/api/acl.ts'
import { refusedProxiesText, reportSince, reportText } from './report.ts'
import { fields, show } from './text.ts'
import { agentCommand, checkFormat, durationMs, withFormat } from '../../../command.ts'
import type { CliContext } from '../../../context.ts'

const meanings = {
  off: 'every request may do everything',
  report: 'as off; what enforce would deny is recorded, see: isthmus acl report',
  enforce: 'tokens and their policies decide',
} as const

export function registerAclMode(acl: Command, context: CliContext): void {
  const mode = agentCommand<{ format: string }>(
    acl,
    'mode',
    'Show or change whether ACLs are off, reported or enforced',
    context,
    async ({ client, args, flags, sameAgent }) => {
      const format = checkFormat(flags.format)
      const [wanted] = args
      if (wanted !== undefined && !Object.hasOwn(meanings, wanted))
        throw new UserError(`Unknown mode; it is one of: ${Object.keys(meanings).join(', ')}`)
      // Read the report before the change, because changing the mode clears it.
      const before = wanted === 'enforce' ? await client.json('GET', '/v1/acl/report').catch(() => undefined) : undefined
      const found = await (wanted === undefined
        ? doing('reading the ACL mode', client.json('GET', '/v1/acl/mode'))
        : doing('changing the ACL mode', client.json('PUT', '/v1/acl/mode', { body: { Mode: wanted } })))
      show(context, format, found, modeText)
      if (before?.Mode === 'report') context.stderr.write(refusedProxiesText(before, Date.now(), sameAgent))
    },
  )
  withFormat(mode).argument('[mode]', 'off, report or enforce')

  const report = agentCommand<{ format: string; since?: number }>(
    acl,
    'report',
    'Show what ACLs deny, or would deny',
    context,
    async ({ client, flags, sameAgent }) => {
      const format = checkFormat(flags.format)
      const { since } = flags
      const all = await doing('reading the ACL report', client.json('GET', '/v1/acl/report'))
      const nowMs = Date.now()
      const found = since === undefined ? all : reportSince(all, nowMs - since)
      show(context, format, found, view => reportText(view, nowMs, since, sameAgent))
    },
  )
  withFormat(report).option('--since <duration>', 'only what was denied within this time, such as 10m', durationMs)
}

/** No token can be created while ACLs are off, so in that mode the advice begins with switching to `report`. */
const bootstrapSteps = (mode: AclModeJson['Mode']) => `${mode === 'off' ? 'isthmus acl mode report, then ' : ''}isthmus acl bootstrap`
const lostText = 'none any more; isthmus acl bootstrap names the number to write to DATA_DIR/acl-bootstrap-reset, and then makes one'

function modeText({ Mode, DefaultPolicy, DefaultIntentionPolicy, Bootstrapped, HasManagementToken }: AclModeJson): string {
  return fields(
    [
      ['Mode', `${Mode} (${meanings[Mode]})`],
      ['Default policy', DefaultPolicy === 'deny' ? 'deny' : 'allow (requests that no rule denies are allowed; see acl.default_policy)'],
      ['Calls without an intention', DefaultIntentionPolicy],
      ['Management token', HasManagementToken ? 'yes' : Bootstrapped ? lostText : `none yet; make it with: ${bootstrapSteps(Mode)}`],
    ],
    28,
  ).join('\n')
}
