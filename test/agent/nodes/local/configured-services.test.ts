/** Services and checks from configuration files: what a reload or a restart with other files changes, and which programs run. */
import { existsSync, readFileSync, rmSync, writeFileSync } from 'node:fs'
import { join } from 'node:path'
import t from 'tap'
import { ConfiguredServices } from '../../../../src/agent/nodes/local/configured-services.ts'
import { agentParts, type TestAgent } from '../../../support/scenes/agent-parts.ts'
import { temporaryDirectory } from '../../../support/temporary-directory.ts'
import { eventually } from '../../../support/until.ts'

const running = ({ parts: { localAgent } }: TestAgent) => ({
  services: [...localAgent.services().keys()],
  checks: [...localAgent.checks().keys()],
})

t.test('a restart without a service of the files takes it away, and leaves what the API registered', async t => {
  const dir = temporaryDirectory('files')
  const service = (name: string, more: object = {}) => ({ name, check: { ttl: '10s' }, ...more })
  const first = await agentParts({
    dir,
    config: { services: [service('kept', { connect: { sidecar_service: {} } }), service('gone')], checks: [{ name: 'disk', ttl: '10s' }] },
  })
  await first.parts.localAgent.registerService({ name: 'by-api' })
  await first.parts.localAgent.registerCheck({ name: 'extra', serviceId: 'kept', ttlMs: 1000 })
  await first.close()
  const second = await agentParts({ dir, config: { services: [service('kept')] } })
  t.teardown(() => second.close())
  t.same(running(second), { services: ['by-api', 'kept'], checks: ['extra', 'service:kept'] })
})

t.test('a reload leaves a check that did not change at its pace and its counts', async t => {
  const dir = temporaryDirectory('files')
  const fails = join(dir, 'fails')
  const check = {
    args: ['/bin/sh', '-c', `echo run >> ${dir}/runs; test ! -e ${fails} || exit 2`],
    intervalMs: 1000,
    failuresBeforeCritical: 1000,
    status: 'passing',
  }
  const agent = await agentParts()
  t.teardown(() => agent.close())
  const files = new ConfiguredServices(agent.parts.localAgent)
  const configured = { services: [{ name: 'web', check }], checks: [], enableLocalScriptChecks: true }
  await files.apply(configured)
  const runs = () => (existsSync(`${dir}/runs`) ? readFileSync(`${dir}/runs`, 'utf8').split('\n').length - 1 : 0)
  await eventually(() => runs() > 0)
  writeFileSync(fails, '')
  const seen = runs()
  for (let i = 0; i < 20; i += 1) await files.apply(configured)
  await eventually(() => runs() >= seen + 2)
  t.match(agent.parts.tables.checkOf('alpha', 'service:web'), { status: 'passing', type: 'script' })
})

t.test('a program runs only for the files that name it, whatever a store or a backup holds', async t => {
  const dir = temporaryDirectory('files')
  const data = join(dir, 'data')
  const script = { name: 'script', args: ['/bin/sh', '-c', `echo ran >> ${dir}/ran`], interval: '1s' }
  const first = await agentParts({ dir: data, config: { checks: [script], enable_script_checks: true } })
  await eventually(() => existsSync(`${dir}/ran`))
  const { archive } = await first.parts.backup.save()
  await first.close()
  rmSync(`${dir}/ran`)
  const other = await agentParts({ config: { enable_script_checks: true } })
  t.teardown(() => other.close())
  await other.parts.backup.restore(archive)
  t.same(running(other).checks, ['script'])
  await new Promise(resolve => setTimeout(resolve, 1500))
  t.notOk(existsSync(`${dir}/ran`))
  await t.rejects(agentParts({ dir: data, config: { checks: [script] } }), { message: /Script checks are disabled on this agent/ })
})

t.test('outputs are cut and discarded as the files say', async t => {
  const agent = await agentParts()
  t.teardown(() => agent.close())
  const { localAgent } = agent.parts
  const files = new ConfiguredServices(localAgent)
  const checks = [{ name: 'beat', ttlMs: 60_000 }]
  const outputOf = async (rule: object) => {
    await files.apply({ services: [], checks, ...rule })
    await localAgent.updateTtl('beat', 'passing', '1234567890')
    return localAgent.checks().get('beat')?.output
  }
  t.equal(await outputOf({}), '1234567890')
  t.equal(await outputOf({ checkOutputMaxSize: 4 }), '1234 ... (captured 4 of 10 bytes)')
  t.equal(await outputOf({ discardCheckOutput: true }), '')
})

t.test('a service that comes with a check of its node does not pass before that check does', async t => {
  const agent = await agentParts()
  t.teardown(() => agent.close())
  const { localAgent, tables } = agent.parts
  const seen = new Set<string>()
  const watch = agent.store.watch('', agent.store.revision, {
    onBatch() {
      const [instance] = tables.instances('web').value
      if (instance) seen.add(instance.checks.map(each => `${each.checkId} ${each.status}`).join())
    },
    onCompacted() {},
  })
  t.teardown(() => watch.close())
  await new ConfiguredServices(localAgent).apply({ services: [{ name: 'web' }], checks: [{ name: 'disk', ttlMs: 60_000 }] })
  t.same([...seen], ['disk critical,serfHealth passing'], 'the instance is never seen without the critical check of its node')
})

t.test('a reload describes the node anew, and keeps what the agent itself says of it', async t => {
  const agent = await agentParts({ nodeMeta: { rack: 'r1', room: 'a' } })
  t.teardown(() => agent.close())
  const { localAgent, tables } = agent.parts
  const { meta } = tables.node('alpha').value!
  await new ConfiguredServices(localAgent).apply({ services: [], checks: [], nodeMeta: { rack: 'r2' } })
  const { room: _gone, ...rest } = meta!
  t.same(tables.node('alpha').value!.meta, { ...rest, rack: 'r2' })
})
