/** GET /v1/isthmus/openapi.json: an OpenAPI 3.1 document, generated from the route table and the declarations in wire/api. */
import { existsSync, readFileSync } from 'node:fs'
import { wireSchema } from '../../../lib/text/wire-schema.ts'
import { version } from '../../../lib/version.ts'
import type { ResponseOf } from '../../../wire/api/api.ts'
import { parameters, type ParameterName } from './parameters.ts'
import { consulVersion } from './parts.ts'
import { json } from './reply.ts'
import { type Route, route } from './route.ts'
import { needsNothing } from './needs.ts'

const plainText = { 'text/plain': { schema: { type: 'string' } } }
const anything = { 'application/json': {}, ...plainText }
/** Error responses of all endpoints. As in Consul, most invalid requests get 500 with a message. */
const failures: Record<string, string> = {
  '307': 'redirect to the normalized path',
  '400': 'the request is malformed',
  '403': 'not allowed',
  '404': 'not found',
  '405': 'method not allowed for this path',
  '409': 'conflict with a concurrent write, or a failed check of a transaction',
  '413': 'the request is too large',
  '429': 'the health status is warning, or too many requests',
  '431': 'too many headers',
  '500': 'the request is invalid, as the message says, or an internal error',
  '503': 'temporarily unavailable, or the health status is critical',
}

/** The headers that `tokenOf` reads. It also accepts `?token=`, which is left out here because URLs end up in logs. */
const securitySchemes = {
  bearerToken: { type: 'http', scheme: 'bearer', description: 'The secret ID of an ACL token.' },
  consulToken: { type: 'apiKey', in: 'header', name: 'X-Consul-Token', description: 'The secret ID of an ACL token.' },
}

type Document = ResponseOf<'GET', '/v1/isthmus/openapi.json'>

/** The JSON Schemas that scripts/build-api-schemas.js derives from wire/api. */
interface ApiSchemas {
  /** The `content` of each route's successful response, by method and path. It is null for a route that always fails. */
  responses: Record<string, object | null>
  schemas: Record<string, object>
}

function readSchemas(): ApiSchemas {
  // The first path is for the bundled program, and the second for the compiled sources.
  const files = ['../api-schemas.json', '../../../../bin/api-schemas.json'].map(each => new URL(each, import.meta.url))
  return JSON.parse(readFileSync(files.find(each => existsSync(each)) ?? files[0]!, 'utf8')) as ApiSchemas
}

export function openApi(routes: readonly Route[]): Document {
  const { responses, schemas } = readSchemas()
  const paths: Record<string, Record<string, unknown>> = {}
  for (const route of routes) {
    const path = route.path.replace(/:(\w+)/g, '{$1}').replace('*', '{rest}')
    paths[path] = { ...paths[path], [route.method.toLowerCase()]: operation(route, path, responses[`${route.method} ${route.path}`]) }
  }
  return {
    openapi: '3.1.0',
    info: {
      title: 'isthmus',
      version,
      description: `The HTTP API of an isthmus agent: compatible with Consul ${consulVersion}, with additions under /v1/isthmus.`,
    },
    // The empty requirement makes the token optional: without one, the agent's default token or the anonymous token applies.
    security: [...Object.keys(securitySchemes).map(name => ({ [name]: [] })), {}],
    paths,
    components: { schemas, securitySchemes },
  }
}

function operation(route: Route, path: string, content: object | null | undefined): unknown {
  const inPath = [...path.matchAll(/\{(\w+)\}/g)].map(match => ({
    name: match[1]!,
    in: 'path',
    required: true,
    schema: { type: 'string', minLength: 1 },
  }))
  const takes: ParameterName[] = [
    ...(route.takes ?? []),
    'pretty',
    ...(route.scope === undefined || route.scope === 'own' ? [] : (['partition'] as const)),
    ...(route.agentLocal ? [] : (['dc', 'stale', 'consistent', 'leader', 'max_stale'] as const)),
  ]
  const inQuery = takes.map(name => {
    const { what, schema } = parameters[name]
    return { name, in: 'query', required: false, description: what, schema }
  })
  const listed = Object.fromEntries(Object.entries(failures).map(([status, description]) => [status, { description, content: anything }]))
  return {
    summary: route.what,
    operationId: `${route.method.toLowerCase()}${path.replaceAll(/[^A-Za-z0-9]+(.)?/g, (_whole, next: string | undefined) => next?.toUpperCase() ?? '')}`,
    parameters: [...inPath, ...inQuery],
    ...(route.body === undefined ? {} : { requestBody: bodyOf(route.body) }),
    responses: {
      ...(content && { '200': { description: 'success', content } }),
      ...listed,
      ...(isAcl(path) ? { '401': { description: 'ACLs are disabled', content: plainText } } : {}),
    },
  }
}

function isAcl(path: string): boolean {
  return path.startsWith('/v1/acl/') || path.includes('/agent/token/') || path.includes('/acl/')
}

function bodyOf(body: NonNullable<Route['body']>): unknown {
  if (body === 'bytes' || body === 'upload')
    return { required: false, content: { 'application/octet-stream': { schema: { type: 'string', format: 'binary' } } } }
  return { required: true, content: { 'application/json': { schema: wireSchema(body) } } }
}

/** The route that serves the document. */
export function openApiRoute(others: () => readonly Route[]): Route {
  let document: Document | undefined
  return route('GET', '/v1/isthmus/openapi.json', {
    needs: needsNothing('the documentation of this API'),
    what: 'returns this API as an OpenAPI document',
    handler: () => json((document ??= openApi(others()))),
    agentLocal: true,
  })
}
