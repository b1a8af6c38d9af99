/**
 * Validates what tokens and roles grant (links to policies and roles, identities, templated policies), and converts it to the stored form.
 */
import { createHash } from 'node:crypto'
import type { AdviceText } from '../../../lib/text/advice.ts'
import { MeshError } from '../../../lib/errors.ts'
import { isIdentityName } from '../../../mesh/acl/names.ts'
import type { AclLink, Grants, NodeIdentity, ServiceIdentity } from '../../../mesh/acl/records.ts'
import { templateProblem } from '../../../mesh/acl/templates.ts'

export function invalid(message: AdviceText): MeshError {
  return new MeshError('invalid', message)
}

interface Linked {
  id: string
  name: string
}

/** Turns links by id or name into links by id, without duplicates. Names may change, so `shownLinks` looks them up. */
export function storedLinks(
  what: 'policy' | 'role',
  links: readonly AclLink[] = [],
  find: { byId: (id: string) => Linked | undefined; byName: (name: string) => Linked | undefined },
): AclLink[] {
  const ids = links.map(({ id, name }) => {
    const found = id === '' ? find.byName(name) : find.byId(id)
    if (!found) throw invalid(`No such ACL ${what} with ${id === '' ? `name ${JSON.stringify(name)}` : `ID ${JSON.stringify(id)}`}`)
    return found.id
  })
  return [...new Set(ids)].map(id => ({ id, name: '' }))
}

/** Adds the current names to links, and omits links to deleted records. */
export function shownLinks(links: readonly AclLink[] | undefined, byId: (id: string) => Linked | undefined): AclLink[] {
  return (links ?? []).flatMap(({ id }) => {
    const found = byId(id)
    return found ? [{ id, name: found.name }] : []
  })
}

const allowed = "Only lowercase alphanumeric characters, '-' and '_' are allowed"

/** Validates identities and merges duplicates. `holder` names their owner in error messages. */
export function storedIdentities(
  { serviceIdentities = [], nodeIdentities = [], templatedPolicies = [] }: Grants,
  holder: 'token' | 'role',
  local = false,
): Omit<Grants, 'policies'> {
  const services = new Map<string, ServiceIdentity>()
  for (const { serviceName, datacenters = [] } of serviceIdentities) {
    if (serviceName === '') throw invalid(`Service identity is missing the service name field on this ${holder}`)
    const name = JSON.stringify(serviceName)
    if (local && datacenters.length > 0) throw invalid(`Service identity ${name} cannot specify a list of datacenters on a local token`)
    if (!isIdentityName(serviceName)) throw invalid(`Service identity ${name} has an invalid name. ${allowed}`)
    const before = services.get(serviceName)
    // An empty list means all datacenters.
    const everywhere = datacenters.length === 0 || before?.datacenters?.length === 0
    services.set(serviceName, {
      serviceName,
      datacenters: everywhere ? [] : [...new Set([...(before?.datacenters ?? []), ...datacenters])],
    })
  }
  const nodes = new Map<string, NodeIdentity>()
  for (const { nodeName, datacenter } of nodeIdentities) {
    if (nodeName === '') throw invalid(`Node identity is missing the node name field on this ${holder}`)
    if (datacenter === '') throw invalid(`Node identity is missing the datacenter field on this ${holder}`)
    if (!isIdentityName(nodeName)) throw invalid(`Node identity has an invalid name. ${allowed}`)
    nodes.set(`${nodeName} ${datacenter}`, { nodeName, datacenter })
  }
  const problem = templatedPolicies.map(templateProblem).find(Boolean)
  if (problem !== undefined) throw invalid(problem)
  const templated = new Map(templatedPolicies.map(each => [JSON.stringify(each), each]))
  return {
    serviceIdentities: [...services.values()],
    nodeIdentities: [...nodes.values()],
    templatedPolicies: templated.size > 0 ? [...templated.values()] : undefined,
  }
}

/** The hash by which clients compare the content of records. It has 32 bytes, as in Consul. */
export function contentHash(content: unknown): string {
  return createHash('sha256').update(JSON.stringify(content)).digest('base64')
}
