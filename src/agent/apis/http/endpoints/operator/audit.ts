/** GET /v1/isthmus/audit: reads the audit log. */
import { managementAuthorizer } from '../../../../../mesh/acl/authorizer.ts'
import type { Permission } from '../../../../../mesh/acl/permission.ts'
import { auditPath, type AuditRecord } from '../../../../../wire/views/audit.ts'
import { subjects } from '../../../../state/audit/subjects.ts'
import { badRequest } from '../../errors.ts'
import { permissions } from '../../needs.ts'
import { encodedJson } from '../../reply.ts'
import { type Call, type Route, route } from '../../route.ts'

export const auditKinds = subjects.map(({ kind }) => kind).sort()

/** Reading the audit log also needs `acl:read`, because every record names a token. */
export const readsAudit = (): Permission[] => [
  { resource: 'operator', access: 'read' },
  { resource: 'acl', access: 'read', always: true },
]

export function auditRecords({ agent, caller, query }: Pick<Call, 'agent' | 'caller' | 'query'>): Promise<AuditRecord[]> {
  const number = (name: string, text: string) => {
    if (!/^\d*$/.test(text)) throw badRequest(`${JSON.stringify(text)} is not valid for ${name}: give a whole number`)
    return Number(text)
  }
  const kind = query.get('kind')
  if (kind !== '' && !auditKinds.includes(kind))
    throw badRequest(`the audit log has no kind ${JSON.stringify(kind)}; use one of ${auditKinds.join(', ')}`)
  const selection = {
    kind,
    name: query.get('name'),
    afterIndex: number('after', query.get('after')),
    limit: number('limit', query.get('limit')) || Infinity,
  }
  return agent.audit.read(caller.overlooks ? managementAuthorizer : caller.authorizer, selection)
}

export const auditRoutes: Route[] = [
  route('GET', auditPath, {
    scope: 'partition',
    needs: permissions(readsAudit),
    what: 'the audit log: changes of peerings, config entries, ACLs and the CA, oldest first',
    takes: ['kind', 'name', 'after', 'limit'],
    handler: async call => encodedJson<AuditRecord[]>(JSON.stringify(await auditRecords(call)), { 'Cache-Control': 'no-store' }),
  }),
]
