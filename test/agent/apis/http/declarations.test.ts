/**
 * The declarations of routes in src/wire/api. `npm run types` checks the lines marked with `@ts-expect-error`: it fails if one of them
 * compiles.
 */
import { readFileSync } from 'node:fs'
import t from 'tap'
import { needsNothing } from '../../../../src/agent/apis/http/needs.ts'
import { json } from '../../../../src/agent/apis/http/reply.ts'
import { route, type ServerCall } from '../../../../src/agent/apis/http/route.ts'
import { routes } from '../../../../src/agent/apis/http/routes.ts'
import { apiPath } from '../../../../src/api-client/api-path.ts'
import type { AgentClient } from '../../../../src/api-client/client.ts'
import { responseProblem } from '../../../support/declared-responses.ts'

const row = { what: '', needs: needsNothing('') }
const isLeading = ({ agent }: ServerCall) => json(String(agent.servers.isLeading))

export const faultyRoutes = () => [
  // @ts-expect-error -- a client agent serves this route, and has no CA
  route('GET', '/v1/status/leader', { ...row, agentLocal: true, handler: ({ agent }) => json(agent.ca.trustDomain) }),
  // @ts-expect-error -- the handler needs a server
  route('GET', '/v1/status/leader', { ...row, agentLocal: true, handler: isLeading }),
  // @ts-expect-error -- a partition has no backups
  route('GET', '/v1/status/leader', { ...row, scope: 'partition', handler: ({ agent }) => json(agent.backup.key.id) }),
  // @ts-expect-error -- the response is declared as a string
  route('GET', '/v1/status/leader', { ...row, handler: () => json(1) }),
  // @ts-expect-error -- the route is not declared
  route('GET', '/v1/status/follower', { ...row, handler: isLeading }),
  // @ts-expect-error -- the declared schema of the request is missing
  route('POST', '/v1/isthmus/evict', { ...row, handler: () => json({ Removed: [] }) }),
]

export const soundRoutes = () => [
  route('GET', '/v1/status/leader', { ...row, handler: isLeading }),
  route('GET', '/v1/status/leader', { ...row, agentLocal: true, relayed: true, handler: isLeading }),
]

export const faultyRequests = async (client: AgentClient) => [
  // @ts-expect-error -- the response has no such member
  (await client.json('GET', '/v1/agent/self')).Config.Node,
  // @ts-expect-error -- the path has no such method
  await client.json('DELETE', '/v1/agent/self'),
  // @ts-expect-error -- the request has no such member
  await client.json('POST', '/v1/peering/token', { body: { Peer: 'west' } }),
  // @ts-expect-error -- the pattern needs a name
  await client.json('GET', apiPath('/v1/peering/*')),
]

const { responses } = JSON.parse(readFileSync('dist/bin/api-schemas.json', 'utf8')) as {
  responses: Record<string, { 'application/json'?: { schema?: object } } | null>
}

t.test('the route table has each declared route, and no other', t => {
  t.same(routes.map(({ method, path }) => `${method} ${path}`).sort(), Object.keys(responses).sort())
  t.end()
})

t.test("none of isthmus's own routes has the response `unknown`", t => {
  const isUnknown = (key: string) => JSON.stringify(responses[key]?.['application/json']?.schema) === '{}'
  t.same(
    Object.keys(responses).filter(key => key.includes('/isthmus/') && isUnknown(key)),
    [],
  )
  t.end()
})

t.test('the API tests notice a response that differs from its declaration', t => {
  const problemOf = (value: unknown, type = 'application/json') =>
    responseProblem('POST', '/v1/peering/token', {
      status: 200,
      headers: { 'content-type': type, 'x-isthmus-commands': '' },
      body: Buffer.from(JSON.stringify(value)),
    })
  t.equal(problemOf({ PeeringToken: 'a' }), undefined, 'the declared response passes')
  t.match(problemOf({}), /required property 'PeeringToken'/, 'a missing member is named')
  t.match(problemOf({ PeeringToken: 1 }), /PeeringToken must be string/, 'a wrong type is named')
  t.match(problemOf({ PeeringToken: 'a', More: 1 }), /"additionalProperty":"More"/, 'an undeclared member is named')
  t.match(problemOf('', 'text/plain'), /text\/plain is not declared/, 'an undeclared media type is named')
  t.end()
})

t.test('a name fills one segment of a path', t => {
  t.equal(apiPath('/v1/config/:kind/:name', 'mesh', 'a/*:b$&'), '/v1/config/mesh/a%2F*%3Ab%24%26')
  t.end()
})
