/**
 * Binding rules decide which identities, roles and policies the token of a login gets. A bind name may contain variables from the caller's
 * identity. It is validated after substitution, so a claim with invalid characters fails the login.
 */
import type * as z from 'zod'
import { compileFilter } from '../filter/filter.ts'
import { isIdentityName, isRoleName, policyNameProblem } from './names.ts'
import type { BindingRule, TemplatedPolicy } from './records.ts'
import { templates } from './templates.ts'

/** The caller's identity as an auth method has verified it: `fields` for selectors, and `variables` for bind names. */
export interface Identity {
  fields: Record<string, unknown>
  variables: Readonly<Record<string, string>>
  /** Verified facts for the token's description, which replace the metadata of the request. */
  meta?: Record<string, string>
}

export const bindTypes = ['service', 'node', 'role', 'policy', 'templated-policy'] as const
export type BindType = (typeof bindTypes)[number]

export interface Binding {
  type: BindType
  name: string
  /** Variables of a templated policy. */
  variables?: TemplatedPolicy['templateVariables']
}

/**
 * Replaces variables such as `${serviceaccount.name}` by their values in lower case. Returns undefined if a variable is unknown, or if the
 * result is not a valid name.
 */
export function boundName(type: BindType, template: string, variables: Identity['variables']): string | undefined {
  let unknown = false
  const name = template.replace(/\$\{\s*([^{}\s]+)\s*\}/g, (_whole, variable: string) => {
    if (Object.hasOwn(variables, variable)) return variables[variable]!.toLowerCase()
    unknown = true
    return ''
  })
  const valid = isValidName[type](name)
  return valid && !unknown ? name : undefined
}

const isValidName: Record<BindType, (name: string) => boolean> = {
  service: isIdentityName,
  node: isIdentityName,
  role: isRoleName,
  policy: name => policyNameProblem(name.replace(/^builtin\//, '')) === undefined,
  'templated-policy': name => templates.has(name),
}

function bindingOf(type: BindType, { bindName, bindVars }: BindingRule, variables: Identity['variables']): Binding | undefined {
  const name = boundName(type, bindName, variables)
  if (name === undefined) return undefined
  if (type !== 'templated-policy' || !templates.get(name)!.needsName) return { type, name }
  const variable = boundName('service', bindVars?.name ?? '', variables)
  return variable === undefined ? undefined : { type, name, variables: { name: variable } }
}

/** The fields and variables that an auth method can supply about a caller. */
export interface IdentityShape {
  readonly fields: z.ZodType
  readonly variables: readonly string[]
}

/** The mistake in a rule, or undefined if it has none. */
export function bindingRuleProblem(rule: BindingRule, { fields, variables }: IdentityShape): string | undefined {
  if (rule.selector !== '') {
    const compiled = compileFilter(rule.selector, fields)
    if (!compiled.ok) return `invalid Binding Rule: Selector is invalid: ${compiled.problem}`
  }
  if (rule.bindType === '') return 'Invalid Binding Rule: no BindType is set'
  if (rule.bindName === '') return 'Invalid Binding Rule: no BindName is set'
  const type = bindTypes.find(each => each === rule.bindType)
  if (type === undefined) return `Invalid Binding Rule: unknown BindType ${JSON.stringify(rule.bindType)}`
  const filled = Object.fromEntries(variables.map(each => [each, 'fake']))
  if (rule.bindVars?.name && type !== 'templated-policy') return 'Invalid Binding Rule: BindVars needs the BindType templated-policy'
  if (boundName(type, rule.bindName, filled) === undefined) return 'Invalid Binding Rule: invalid BindName'
  return bindingOf(type, rule, filled) ? undefined : `Invalid Binding Rule: ${rule.bindName} needs a valid Name in BindVars`
}

/** Applies the rules whose selector matches an identity. If a name is not valid, the login fails, because its token would lack permissions. */
export function bindingsOf(
  rules: readonly BindingRule[],
  shape: IdentityShape,
  { fields, variables }: Identity,
): { ok: true; bindings: Binding[] } | { ok: false; problem: string } {
  const bindings: Binding[] = []
  for (const rule of rules) {
    const { selector, bindType, bindName } = rule
    if (selector !== '') {
      const compiled = compileFilter(selector, shape.fields)
      if (!compiled.ok || !compiled.test(fields)) continue
    }
    const type = bindTypes.find(each => each === bindType)
    if (type === undefined) continue
    const binding = bindingOf(type, rule, variables)
    if (binding === undefined)
      return { ok: false, problem: `no ${type} can be named by the binding rule ${JSON.stringify(bindName)} for this identity` }
    bindings.push(binding)
  }
  return { ok: true, bindings }
}
