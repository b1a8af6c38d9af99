// What tokens may do, across a restart of a client agent while no server answers.
import { readFileSync, writeFileSync } from 'node:fs'
import { join } from 'node:path'
import t from 'tap'
import { TokenCache } from '../../../../src/agent/client/acl/token-cache.ts'
import { RemoteResolver } from '../../../../src/agent/client/acl/remote-resolver.ts'
import { silentLogger } from '../../../../src/lib/log.ts'
import { MeshError } from '../../../../src/lib/errors.ts'
import { FakeClock } from '../../../support/fake-clock.ts'
import { eventually } from '../../../support/until.ts'
import { accessScene } from '../access-scene.ts'
import { ClusterClock } from '../../../../src/lib/time/cluster-clock.ts'

const logger = silentLogger()

t.test('a token keeps its permissions for three days, unless it was revoked or a server answers', async t => {
  const path = join(t.testdir(), 'tokens.json')
  const clock = new FakeClock()
  const keptTokens = new TokenCache(path, 'key', logger)
  const { access, link, server, token } = await accessScene(t, { clock, keptTokens })
  const rules = 'service "web" { policy = "write" }'
  const [used, revoked, unused] = [await token(rules), await token(rules), await token(rules)]
  for (const each of [used, revoked]) await access.resolver.learn(each.secretId)
  await clock.advance(1000)
  await server.parts.acl.tokens.delete(revoked.accessorId)
  await eventually(() => access.resolver.resolve(revoked.secretId) instanceof MeshError)
  await keptTokens.close()
  t.notMatch(readFileSync(path, 'utf8'), used.secretId)

  const afterRestart = (secret: string, key = 'key') => {
    const { cluster } = access.resolver
    const options = {
      agentTokens: access.agentTokens,
      denials: access.denials,
      link,
      clock,
      clusterClock: new ClusterClock(clock),
      logger,
      node: 'web-1',
      ttlMs: 30_000,
      downPolicy: 'extend-cache',
      cluster,
      onChange() {},
    } as const
    const found = new RemoteResolver({ ...options, keptTokens: new TokenCache(path, key, logger) }).resolve(secret)
    return found instanceof MeshError ? found.code : ['web', 'api'].filter(name => found.authorizer.allows('service', 'write', name))
  }
  t.equal(afterRestart(used.secretId), 'unavailable', 'a server is asked')
  link.set(false)
  const intact = readFileSync(path, 'utf8')
  writeFileSync(path, intact.replace('web', 'api'))
  t.equal(afterRestart(used.secretId), 'unavailable', 'an altered file grants nothing')
  writeFileSync(path, intact)
  t.same(
    [used, revoked, unused].map(each => afterRestart(each.secretId)),
    [['web'], 'unavailable', 'unavailable'],
  )
  t.equal(afterRestart(used.secretId, 'another key'), 'unavailable')
  await clock.advance(73 * 3_600_000)
  t.equal(afterRestart(used.secretId), 'unavailable')
})
