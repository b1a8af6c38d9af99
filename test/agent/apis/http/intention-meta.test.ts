/** Metadata of one intention: it comes with entries of Consul's older API, and is kept for intentions that have an id. */
import t from 'tap'
import { agentWithHttp } from '../../../support/scenes/agent-parts.ts'

const agent = await agentWithHttp()
t.teardown(() => agent.close())

async function ask<T>(method: string, path: string, body?: object): Promise<T> {
  const answer = await fetch(agent.url + path, { method, ...(body && { body: JSON.stringify(body) }) })
  t.equal(answer.status, 200, `${method} ${path}`)
  return (await answer.json()) as T
}
const metaOf = async (source: string, destination: string) =>
  (await ask<{ Meta: unknown }>('GET', `/v1/connect/intentions/exact?source=${source}&destination=${destination}`)).Meta

t.test('an entry is taken as Consul writes it, and read back the same', async t => {
  const source = { Name: 'web', Action: 'allow', LegacyID: 'ccc383f6-0da7-8ccd-49e8-1148df107f6e', LegacyMeta: { team: 'a' } }
  await ask('PUT', '/v1/config', { Kind: 'service-intentions', Name: 'api', Sources: [source] })
  t.match(await ask('GET', '/v1/config/service-intentions/api'), { Sources: [source] })
  t.same(await metaOf('web', 'api'), { team: 'a' })
})

t.test('the API keeps it for an intention with an id', async t => {
  const made = { SourceName: 'web', DestinationName: 'db', Action: 'allow', Meta: { why: 'audit' } }
  const { ID: id } = await ask<{ ID: string }>('POST', '/v1/connect/intentions', made)
  t.same(await metaOf('web', 'db'), { why: 'audit' })
  await ask('PUT', `/v1/connect/intentions/${id}`, { ...made, Meta: { why: 'other' } })
  t.same(await metaOf('web', 'db'), { why: 'other' })
})

t.test('an intention shows the tokens that its entry demands, and a client may send them back', async t => {
  const demanded = { Providers: [{ Name: 'login', VerifyClaims: [{ Path: ['role'], Value: 'admin' }] }] }
  const jwks = Buffer.from('{"keys":[]}').toString('base64')
  await ask('PUT', '/v1/config', {
    Kind: 'jwt-provider',
    Name: 'login',
    Meta: { 'isthmus-any-audience': 'true' },
    JSONWebKeySet: { Local: { JWKS: jwks } },
  })
  const source = { Name: 'web', Action: 'allow' }
  await ask('PUT', '/v1/config', { Kind: 'service-intentions', Name: 'shop', JWT: demanded, Sources: [source] })
  const path = '/v1/connect/intentions/exact?source=web&destination=shop'
  const found = await ask<{ JWT: unknown }>('GET', path)
  t.same(found.JWT, demanded)
  t.match(await ask('GET', '/v1/connect/intentions/match?by=destination&name=shop'), { shop: [{ JWT: demanded }] })
  await ask('PUT', path, { ...found, Description: 'changed' })
  t.match(await ask('GET', '/v1/config/service-intentions/shop'), { JWT: demanded, Sources: [{ Description: 'changed' }] })
  t.notOk('JWT' in (await ask<object>('GET', '/v1/connect/intentions/exact?source=web&destination=db')))
})

t.test("an entry's JWT requirement outlives its last source", async t => {
  await ask('PUT', '/v1/config', {
    Kind: 'jwt-provider',
    Name: 'idp',
    Meta: { 'isthmus-any-audience': 'true' },
    JSONWebKeySet: { Local: { JWKS: 'e30=' } },
  })
  const JWT = { Providers: [{ Name: 'idp' }] }
  await ask('PUT', '/v1/config', { Kind: 'service-defaults', Name: 'pay', Protocol: 'http' })
  await ask('PUT', '/v1/config', { Kind: 'service-intentions', Name: 'pay', JWT, Sources: [{ Name: 'web', Action: 'allow' }] })
  const read = () => ask<object>('GET', '/v1/config/service-intentions/pay')
  await ask('DELETE', '/v1/connect/intentions/exact?source=web&destination=pay')
  t.match(await read(), { JWT }, 'after the intention is deleted')
  t.equal(await ask('PUT', '/v1/config', await read()), true, 'the entry can be written back')
  await ask('PUT', '/v1/config', {
    Kind: 'service-intentions',
    Name: 'pay',
    JWT,
    Sources: [{ Name: 'web', Peer: 'east', Action: 'allow' }],
  })
  await ask('DELETE', '/v1/isthmus/shares', { Services: ['pay'], Callers: ['web@east'] })
  await ask('PUT', '/v1/isthmus/shares', { Services: ['pay'], Callers: ['web@east'] })
  t.match(await read(), { JWT, Sources: [{ Name: 'web' }] }, 'after unshare and share')
})
