/** Tokens of the agent that are kept for its next start are sealed with the cluster key. */
import { readFileSync, writeFileSync } from 'node:fs'
import { join } from 'node:path'
import t from 'tap'
import { AgentTokens } from '../../../../src/agent/identity/acl/agent-tokens.ts'
import { newClusterKey } from '../../../../src/agent/state/store/cluster-key.ts'
import { Seal } from '../../../../src/agent/state/store/seal.ts'
import { temporaryDirectory } from '../../../support/temporary-directory.ts'

t.test('a token that is kept is read with the cluster key only', t => {
  const dir = temporaryDirectory('agent-tokens')
  const settings = { enabled: true, defaultPolicy: 'deny', enableKeyListPolicy: false, tokens: {}, enableTokenPersistence: true } as const
  const seal = new Seal([newClusterKey()])
  new AgentTokens(settings, dir, seal).set('default', 'a-secret')
  const file = join(dir, 'acl-tokens.json')
  t.notMatch(readFileSync(file, 'utf8'), 'a-secret')
  t.equal(new AgentTokens(settings, dir, seal).get('default'), 'a-secret')
  const refused = { code: 'invalid', message: `${file} is damaged or sealed with another cluster key` }
  t.throws(() => new AgentTokens(settings, dir, new Seal([newClusterKey()])), refused)
  writeFileSync(file, '{"default":')
  t.throws(() => new AgentTokens(settings, dir, seal), refused)
  t.end()
})

t.test('tokens of the configuration that a kept one replaces are named', t => {
  const dir = t.testdir({})
  const settings = { enabled: true, defaultPolicy: 'deny', enableKeyListPolicy: false, tokens: {}, enableTokenPersistence: true } as const
  const seal = new Seal([newClusterKey()])
  const kept = new AgentTokens(settings, dir, seal)
  kept.set('default', 'kept')
  kept.set('agent', 'same')
  t.same(kept.replaced, [])
  const next = new AgentTokens({ ...settings, tokens: { default: 'configured', agent: 'same', replication: 'only here' } }, dir, seal)
  t.same(next.replaced, ['default'])
  t.equal(next.get('default'), 'kept')
  t.end()
})
