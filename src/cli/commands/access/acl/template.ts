/** `isthmus acl templated-policy`. */
import type { Command } from 'commander'
import { doing } from '../../../../api-client/errors.ts'
import { variablesOf } from './grants.ts'
import { fields, policyText, show } from './text.ts'
import { apiPath } from '../../../../api-client/api-path.ts'
import type { TemplateJson } from '../../../../wire/api/acl.ts'
import { agentCommand, checkFormat, withFormat } from '../../../command.ts'
import type { CliContext } from '../../../context.ts'

interface Flags {
  name: string
  var?: string
  format: string
}

function templateText({ TemplateName, Description, Template }: TemplateJson): string {
  return [...fields(Object.entries({ Name: TemplateName, Description }), 14), 'Rules:', Template].join('\n')
}

export function registerAclTemplates(acl: Command, context: CliContext): void {
  const group = acl.command('templated-policy').description('Show the built-in policy templates')
  const withName = (command: Command) => withFormat(command).requiredOption('--name <name>', 'name of the template, such as builtin/dns')

  const list = agentCommand<Flags>(group, 'list', 'List the templated policies', context, async ({ client, flags }) => {
    const found = await doing('listing templated policies', client.json('GET', '/v1/acl/templated-policies'))
    show(context, checkFormat(flags.format), found, all => Object.keys(all).join('\n'))
  })
  withFormat(list)

  const read = agentCommand<Flags>(group, 'read', 'Read a templated policy', context, async ({ client, flags }) => {
    const found = await doing('reading templated policy', client.json('GET', apiPath('/v1/acl/templated-policy/name/*', flags.name)))
    show(context, checkFormat(flags.format), found, templateText)
  })
  withName(read)

  const preview = agentCommand<Flags>(group, 'preview', 'Show the policy that a template yields', context, async ({ client, flags }) => {
    const path = apiPath('/v1/acl/templated-policy/preview/*', flags.name)
    const found = await doing('previewing templated policy', client.json('POST', path, { body: variablesOf(flags.var) ?? {} }))
    show(context, checkFormat(flags.format), found, each => policyText(each))
  })
  withName(preview).option('--var <name:value>', 'its variable, such as name:web')
}
