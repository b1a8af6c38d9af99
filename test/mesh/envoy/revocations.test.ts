// The route table that makes an Envoy close TCP connections.
import t from 'tap'
import { Configuration, type Surroundings } from '../../../src/mesh/envoy/configuration.ts'
import { addRevocations } from '../../../src/mesh/envoy/revocations.ts'
import { compile, resourceKey } from '../../../src/mesh/plan/plan.ts'
import type { Resource } from '../../../src/mesh/snapshot/snapshot.ts'

const around: Surroundings = { digest: JSON.stringify, publicRoots: () => '', hasKeys: () => true, read: () => ({}) }
const make = (kind: string, name: string, value: object) => ({ kind, name, version: JSON.stringify(value), value }) as Resource
const self = make('self', 'db-sidecar-proxy', {
  kind: 'sidecar',
  service: 'db',
  datacenter: 'dc1',
  trustDomain: 'aaaaaaaa-0000-0000-0000-000000000001.consul',
  protocol: 'tcp',
  listen: { address: '127.0.0.1', port: 21_000 },
  app: { address: '127.0.0.1', port: 5432 },
  expose: [],
  defaultAction: 'deny',
  inboundPeers: [],
})
const revoked = { services: new Set(['db']), serial: 1 }

/** Returns the configuration during one revocation, with these callers allowed. */
function allowing(callers: object[], before?: Configuration): Configuration {
  const sources = callers.map(each => ({ action: 'allow', destination: 'db', precedence: 9, ...each }))
  const resources = [self, make('intentions', 'db', { sources })]
  const configuration = new Configuration(around, before)
  addRevocations(configuration, compile(new Map(resources.map(each => [resourceKey(each), each])))!, revoked)
  return configuration
}

const tableOf = (configuration: Configuration) => JSON.stringify([...configuration.all('routes')])

t.test('during a revocation, the table changes only for an expiry', async t => {
  const first = allowing([{ name: 'job' }])
  t.equal(tableOf(allowing([{ name: 'job' }, { name: 'web' }], first)), tableOf(first), 'a grant does not close the connections again')
  const expiresAt = '2999-01-01T00:00:00Z'
  t.match(tableOf(allowing([{ name: 'job', expiresAt }], first)), String(Date.parse(expiresAt)), 'an expiry reaches the Envoy at once')
})
