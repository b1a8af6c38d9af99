/** Templated policies: built-in rules that a token or role names, some of them with a variable. */
import { nodeIdentityRules, serviceIdentityRules } from './builtin-policies.ts'
import { isIdentityName } from './names.ts'
import type { TemplatedPolicy } from './records.ts'

const variable = '{{.Name}}'
const all = (policy: string, ...resources: string[]) => resources.map(each => `${each}_prefix "" { policy = "${policy}" }`)
const template = (holder: string, ...lines: string[]) => {
  const rules = lines.join('\n')
  return { description: `The permissions of ${holder}`, rules, needsName: rules.includes(variable) }
}

export const templates = new Map([
  [
    'builtin/api-gateway',
    template('an API gateway', 'mesh = "read"', ...all('read', 'node', 'service'), `service "${variable}" { policy = "write" }`),
  ],
  ['builtin/dns', template("an agent's DNS server", ...all('read', 'node', 'service', 'query'))],
  ['builtin/node', template('the agent of a node', nodeIdentityRules(variable))],
  ['builtin/nomad-client', template('a Nomad client', ...all('read', 'agent', 'node', 'key'), ...all('write', 'service'))],
  [
    'builtin/nomad-server',
    template('a Nomad server', 'acl = "write"', 'mesh = "write"', ...all('read', 'agent', 'node'), ...all('write', 'service')),
  ],
  ['builtin/service', template('a service and its sidecar', serviceIdentityRules(variable))],
])

export function templateProblem({ templateName, templateVariables }: TemplatedPolicy): string | undefined {
  const found = templates.get(templateName)
  if (!found)
    return `no such ACL templated policy with Name ${JSON.stringify(templateName)}; use one of ${[...templates.keys()].join(', ')}`
  const name = templateVariables?.name ?? ''
  if (!found.needsName || isIdentityName(name)) return undefined
  return `the templated policy ${templateName} needs the variable name, of lowercase letters, digits, '-' and '_'; it is ${JSON.stringify(name)}`
}

/** Returns the rules of a templated policy, or an empty string if it is invalid. */
export function templateRules(policy: TemplatedPolicy): string {
  if (templateProblem(policy) !== undefined) return ''
  return templates.get(policy.templateName)!.rules.replaceAll(variable, policy.templateVariables?.name ?? '')
}
