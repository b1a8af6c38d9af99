/** /v1/acl/templated-policy, and the synthetic policies that templates, service identities and node identities expand to. */
import { createHash } from 'node:crypto'
import { encode } from '../../../../../lib/shape.ts'
import { nodeIdentityRules, serviceIdentityRules } from '../../../../../mesh/acl/builtin-policies.ts'
import { AclPolicy, TemplateVariables, type Grants } from '../../../../../mesh/acl/records.ts'
import { templateProblem, templateRules, templates } from '../../../../../mesh/acl/templates.ts'
import type { TemplateJson } from '../../../../../wire/api/acl.ts'
import { badRequest } from '../../errors.ts'
import { json } from '../../reply.ts'
import { decodeBody } from '../../request.ts'
import { type Call, type Route, route } from '../../route.ts'
import { demandAclsEnabled, readsAcl } from './acl-access.ts'

export function syntheticPolicies({ serviceIdentities = [], nodeIdentities = [], templatedPolicies = [] }: Grants): AclPolicy[] {
  const policy = (kind: string, name: string, rules: string, datacenters: string[]): AclPolicy => {
    const hash = createHash('sha256').update(rules)
    const id = hash.copy().digest('hex')
    const description = `synthetic policy for ${kind} ${JSON.stringify(name)}`
    return {
      id,
      name: `synthetic-policy-${id}`,
      description,
      rules,
      datacenters,
      hash: hash.digest('base64'),
      createIndex: 0,
      modifyIndex: 0,
    }
  }
  return [
    ...serviceIdentities.map(each =>
      policy('service identity', each.serviceName, serviceIdentityRules(each.serviceName), each.datacenters ?? []),
    ),
    ...nodeIdentities.map(each => policy('node identity', each.nodeName, nodeIdentityRules(each.nodeName), [each.datacenter])),
    ...templatedPolicies.map(each => policy('templated policy', each.templateName, templateRules(each), each.datacenters ?? [])),
  ]
}

const nameSchema = JSON.stringify({ type: 'object', properties: { name: { type: 'string', minLength: 1 } }, required: ['name'] })

function described(templateName: string): TemplateJson {
  const found = templates.get(templateName)
  if (!found) throw badRequest(templateProblem({ templateName })!)
  return { TemplateName: templateName, Schema: found.needsName ? nameSchema : '', Template: found.rules, Description: found.description }
}

function list(call: Call) {
  demandAclsEnabled(call)
  return json(Object.fromEntries([...templates.keys()].map(name => [name, described(name)])))
}

function read(call: Call) {
  demandAclsEnabled(call)
  return json(described(call.rest))
}

function preview(call: Call) {
  demandAclsEnabled(call)
  // The Go client sends null for a template without variables.
  const isEmpty = ['', 'null'].includes(call.body.toString().trim())
  const templateVariables = isEmpty ? undefined : decodeBody(call.body, TemplateVariables, { prefix: 'Failed to decode request body' })
  const policy = { templateName: call.rest, templateVariables }
  const problem = templateProblem(policy)
  if (problem !== undefined) throw badRequest(problem)
  return json(encode(AclPolicy, syntheticPolicies({ templatedPolicies: [policy] })[0]!))
}

export const aclTemplateRoutes: Route[] = [
  route('GET', '/v1/acl/templated-policies', { scope: 'partition', needs: readsAcl, what: 'lists templated policies', handler: list }),
  route('GET', '/v1/acl/templated-policy/name/*', {
    scope: 'partition',
    needs: readsAcl,
    what: 'returns a templated policy',
    handler: read,
  }),
  route('POST', '/v1/acl/templated-policy/preview/*', {
    scope: 'partition',
    needs: readsAcl,
    body: TemplateVariables,
    what: 'returns the policy that a template yields for these variables',
    handler: preview,
  }),
]
