/** /v1/acl/auth-method and /v1/acl/binding-rule, and login and logout with them. */
import { MeshError } from '../../../../../lib/errors.ts'
import { encode } from '../../../../../lib/shape.ts'
import { AclToken, AuthMethod, BindingRule } from '../../../../../mesh/acl/records.ts'
import { LoginRequest } from '../../../../../wire/api/acl.ts'
import { blockingRead } from '../../blocking.ts'
import { badRequest } from '../../errors.ts'
import { needsNothing } from '../../needs.ts'
import { json, metaHeaders } from '../../reply.ts'
import { decodeBody } from '../../request.ts'
import { type Call, type Route, route } from '../../route.ts'
import { aclOf, readsAcl, writesAcl } from './acl-access.ts'

function named(call: Call, what: string): string {
  if (call.rest === '') throw badRequest(`Missing ${what}`)
  return call.rest
}

/** Lists omit the configuration of auth methods, which contains secrets. */
async function listMethods(call: Call) {
  const acl = aclOf(call)
  const reading = await blockingRead(call, () => acl.logins.methods())
  const brief = (method: AuthMethod) => {
    const { Config: _config, ...wire } = encode(AuthMethod, method)
    return wire
  }
  return json(reading.value.map(brief), metaHeaders(reading))
}

async function readMethod(call: Call) {
  const acl = aclOf(call)
  const name = named(call, 'auth method name')
  const reading = await blockingRead(call, () => acl.logins.method(name))
  if (!reading.value) throw new MeshError('not-found', 'Requested auth method does not exist: ACL not found')
  return json(encode(AuthMethod, reading.value), metaHeaders(reading))
}

async function writeMethod(call: Call) {
  const acl = aclOf(call)
  const request = decodeBody(call.body, AuthMethod, { prefix: 'AuthMethod decoding failed', namespaceHint: true })
  if (call.rest !== '' && request.name !== '' && request.name !== call.rest)
    throw badRequest('AuthMethod Name in URL and payload do not match')
  return json(encode(AuthMethod, await acl.logins.writeMethod({ ...request, name: request.name || call.rest })))
}

async function deleteMethod(call: Call) {
  const acl = aclOf(call)
  if (!(await acl.logins.deleteMethod(named(call, 'auth method name'))))
    throw new MeshError('not-found', 'Cannot find auth method to delete')
  return json(true)
}

async function listRules(call: Call) {
  const acl = aclOf(call)
  const reading = await blockingRead(call, () => acl.logins.rules(call.query.get('authmethod')))
  return json(
    reading.value.map(each => encode(BindingRule, each)),
    metaHeaders(reading),
  )
}

async function readRule(call: Call) {
  const acl = aclOf(call)
  const id = named(call, 'binding rule ID')
  const reading = await blockingRead(call, () => acl.logins.rule(id))
  if (!reading.value) throw new MeshError('not-found', 'Requested binding rule does not exist: ACL not found')
  return json(encode(BindingRule, reading.value), metaHeaders(reading))
}

async function writeRule(call: Call) {
  const acl = aclOf(call)
  const request = decodeBody(call.body, BindingRule, { prefix: 'BindingRule decoding failed', namespaceHint: true })
  if (request.id !== '' && request.id !== call.rest) throw badRequest('BindingRule ID in URL and payload do not match')
  return json(encode(BindingRule, await acl.logins.writeRule({ ...request, id: call.rest })))
}

async function deleteRule(call: Call) {
  const acl = aclOf(call)
  if (!(await acl.logins.deleteRule(named(call, 'binding rule ID')))) throw new MeshError('not-found', 'Cannot find binding rule to delete')
  return json(true)
}

async function login(call: Call) {
  const acl = aclOf(call)
  const request = decodeBody(call.body, LoginRequest, { prefix: 'Failed to decode request body', namespaceHint: true })
  return json(encode(AclToken, await acl.logins.login(request)))
}

async function logout(call: Call) {
  const acl = aclOf(call)
  if (call.token === '') throw new MeshError('unauthorized', 'Supplied token does not exist')
  await acl.logins.logout(call.token)
  return json(true)
}

const waits = ['index', 'wait'] as const

export const aclLoginRoutes: Route[] = [
  route('GET', '/v1/acl/auth-methods', {
    scope: 'partition',
    needs: readsAcl,
    takes: waits,
    what: 'lists auth methods',
    handler: listMethods,
  }),
  route('PUT', '/v1/acl/auth-method', {
    scope: 'partition',
    needs: writesAcl,
    body: AuthMethod,
    what: 'creates an auth method',
    handler: writeMethod,
  }),
  route('GET', '/v1/acl/auth-method/*', {
    scope: 'partition',
    needs: readsAcl,
    takes: waits,
    what: 'returns an auth method',
    handler: readMethod,
  }),
  route('PUT', '/v1/acl/auth-method/*', {
    scope: 'partition',
    needs: writesAcl,
    body: AuthMethod,
    what: 'updates an auth method',
    handler: writeMethod,
  }),
  route('DELETE', '/v1/acl/auth-method/*', {
    scope: 'partition',
    needs: writesAcl,
    what: 'deletes an auth method and the tokens created by it',
    handler: deleteMethod,
  }),
  route('GET', '/v1/acl/binding-rules', {
    scope: 'partition',
    needs: readsAcl,
    takes: [...waits, 'authmethod'],
    what: 'lists binding rules',
    handler: listRules,
  }),
  route('PUT', '/v1/acl/binding-rule', {
    scope: 'partition',
    needs: writesAcl,
    body: BindingRule,
    what: 'creates a binding rule',
    handler: writeRule,
  }),
  route('GET', '/v1/acl/binding-rule/*', {
    scope: 'partition',
    needs: readsAcl,
    takes: waits,
    what: 'returns a binding rule',
    handler: readRule,
  }),
  route('PUT', '/v1/acl/binding-rule/*', {
    scope: 'partition',
    needs: writesAcl,
    body: BindingRule,
    what: 'updates a binding rule',
    handler: writeRule,
  }),
  route('DELETE', '/v1/acl/binding-rule/*', { scope: 'partition', needs: writesAcl, what: 'deletes a binding rule', handler: deleteRule }),
  route('POST', '/v1/acl/login', {
    scope: 'login',
    needs: needsNothing('clients log in to get a token'),
    body: LoginRequest,
    what: 'logs in with an auth method and returns a token',
    handler: login,
  }),
  route('POST', '/v1/acl/logout', {
    scope: 'token',
    needs: needsNothing('a client may log out with its own token'),
    what: 'logs out: deletes the token that a login returned',
    handler: logout,
  }),
]
