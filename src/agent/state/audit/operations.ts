/**
 * Names the operation of an HTTP request for the audit log. A route needs a row here only if `operationOf` cannot derive its CLI command
 * from the path.
 */

export const commandsOfRoutes: Readonly<Record<string, string>> = {
  'PUT /v1/isthmus/shares': 'share',
  'DELETE /v1/isthmus/shares': 'unshare',
  'PUT /v1/isthmus/apps': 'share',
  'PUT /v1/internal/isthmus/app': 'share',
  'DELETE /v1/isthmus/apps': 'remove-app',
  'PUT /v1/internal/isthmus/app-removal': 'remove-app',
  'PUT /v1/isthmus/imports': 'import',
  'DELETE /v1/isthmus/imports': 'unimport',
  'PUT /v1/isthmus/ports': 'import',
  'PUT /v1/internal/isthmus/port': 'import',
  'PUT /v1/internal/isthmus/port-number': 'import',
  'PUT /v1/internal/isthmus/applied/import': 'import',
  'PUT /v1/internal/isthmus/applied/shares': 'share',
  'DELETE /v1/internal/isthmus/applied/denial': 'share',
  'DELETE /v1/isthmus/ports': 'unimport',
  'PUT /v1/isthmus/drains': 'drain',
  'DELETE /v1/isthmus/drains': 'drain --end',
  'POST /v1/isthmus/offboard': 'peering offboard',
  'POST /v1/isthmus/invitations': 'invite',
  'PUT /v1/isthmus/partners/*': 'peering update',
  'POST /v1/peering/token': 'peering generate-token',
  'PUT /v1/isthmus/guests/:name': 'guest write',
  'POST /v1/isthmus/guests/:name/convert': 'guest convert',
  'PUT /v1/config': 'config write',
  'PUT /v1/isthmus/config': 'config write',
  'POST /v1/connect/intentions': 'intention create',
  'PUT /v1/connect/intentions/exact': 'intention write',
  'PUT /v1/connect/intentions/*': 'intention update',
  'DELETE /v1/connect/intentions/exact': 'intention delete',
  'DELETE /v1/connect/intentions/*': 'intention delete',
  'PUT /v1/connect/ca/configuration': 'connect ca set-config',
  'PUT /v1/snapshot': 'snapshot restore',
  'PUT /v1/operator/generation': 'operator raise-generation',
  'DELETE /v1/operator/rollback': 'operator acknowledge-rollback',
  'POST /v1/operator/join-token': 'join-token create',
  'DELETE /v1/operator/join-token/:id': 'join-token revoke',
  'POST /v1/acl/enrol': 'enrol',
  'POST /v1/acl/login': 'login',
  'POST /v1/acl/logout': 'logout',
  'POST /v1/acl/sign-in-link': 'ui',
  'POST /v1/acl/sign-in': 'ui sign-in',
  'POST /v1/acl/sign-out': 'ui sign-out',
  ...Object.fromEntries(
    ['acl/token', 'acl/policy', 'acl/role', 'acl/auth-method', 'acl/binding-rule', 'partition'].flatMap(path => [
      [`PUT /v1/${path}`, `${path.replace('/', ' ')} create`],
      [`PUT /v1/${path}/*`, `${path.replace('/', ' ')} update`],
    ]),
  ),
}

/**
 * Returns the route's row, or by default the fixed words of the path, plus `delete` for that method: `DELETE /v1/peering/*` is `peering
 * delete`.
 */
export function operationOf(request: string): string {
  const [, method, path] = /^(\w+) \/v1\/(?:internal\/)?(?:isthmus\/|agent\/|operator\/)?(.*)/.exec(request) ?? []
  if (path === undefined) return request
  const words = [...path.split('/').filter(each => !/^[:*]/.test(each)), ...(method === 'DELETE' ? ['delete'] : [])]
  return commandsOfRoutes[request] ?? words.join(' ')
}
