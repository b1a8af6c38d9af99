// The recoveries of a cluster on etcd: from a backup after etcd has lost its data, and from a snapshot of etcd itself.
import { randomUUID } from 'node:crypto'
import { cpSync, renameSync, rmSync } from 'node:fs'
import { join } from 'node:path'
import t, { type Test } from 'tap'
import { isthmus } from '../../../cli/harness.ts'
import { quickElection, skipWithoutEtcd, startEtcd } from '../../../support/etcd.ts'
import { until } from '../../../support/processes.ts'
import { advised } from '../../../support/scenes/advised.ts'
import { agentWithHttp } from '../../../support/scenes/agent-parts.ts'
import { temporaryDirectory } from '../../../support/temporary-directory.ts'

t.setTimeout(300_000)
const skip = skipWithoutEtcd
const root = '2b778dd9-f5f1-6f29-b4b4-9a5fa948757a'
const acl = { enabled: true, default_policy: 'deny', tokens: { initial_management: root } }

async function scene(t: Test) {
  const etcd = await startEtcd({ flags: quickElection })
  const [home, running] = [temporaryDirectory('recovery'), new Set<() => Promise<void>>()]
  t.teardown(() => Promise.all([...running].map(stop => stop())).then(() => etcd.close()))
  const ids = new Map<string, string>()
  const start = async (nodeName: string, prefix = 'first') => {
    const config = { acl, encrypt: Buffer.alloc(32, 1).toString('base64'), store: { etcd: { endpoints: etcd.endpoints, prefix } } }
    const agent = await agentWithHttp({ nodeName, nodeId: ids.getOrInsert(nodeName, randomUUID()), dir: join(home, nodeName), config })
    const stop = () => (running.delete(stop), agent.close())
    running.add(stop)
    const run = (line: string) => isthmus(line.split(' '), { env: { ISTHMUS_HTTP_ADDR: agent.url, ISTHMUS_HTTP_TOKEN: root } })
    const must = async (line: string) => {
      const { code, stdout, stderr } = await run(line)
      if (code !== 0) throw new Error(`isthmus ${line}: ${stdout}${stderr}`)
      return stdout
    }
    return { ...agent, stop, run, must, services: () => [...agent.parts.localAgent.services().keys()].sort() }
  }
  const member = etcd.members[0]!
  const stopped = async (change: () => void) => {
    await member.stop('SIGTERM')
    change()
    await member.start()
  }
  /** Copies etcd's data, and returns the function that puts the copy back. */
  const saveEtcd = async () => {
    await stopped(() => cpSync(member.directory, `${member.directory}.saved`, { recursive: true }))
    return () =>
      stopped(() => {
        rmSync(member.directory, { recursive: true })
        renameSync(`${member.directory}.saved`, member.directory)
      })
  }
  return { home, start, saveEtcd }
}

for (const restorer of ['one', 'two'])
  await t.test(`every server keeps its services if the server ${restorer} restores a backup of the first`, { skip }, async t => {
    const { home, start } = await scene(t)
    const file = join(home, 'backup.snap')
    const lost = [await start('one'), await start('two')]
    for (const [at, name] of ['orders', 'billing'].entries()) await lost[at]!.parts.localAgent.registerService({ name, port: 80 })
    await lost[0]!.must(`snapshot save ${file}`)
    for (const each of lost) await each.stop()

    rmSync(join(home, restorer, 'server-id'))
    const first = await start(restorer, 'second')
    t.match(await first.must(`snapshot restore ${file}`), 'These services return when their server starts with its data_dir')
    const name = restorer === 'one' ? 'two' : 'one'
    const other = await start(name, 'second')
    const [one, two] = restorer === 'one' ? [first, other] : [other, first]
    t.same([one.services(), two.services()], [['orders'], ['billing']], 'each server has its own service')

    await other.parts.localAgent.registerService({ name: 'newer', port: 80 })
    await other.stop()
    await first.must(`snapshot restore ${file}`)
    t.ok((await start(name, 'second')).services().includes('newer'), 'a stopped server keeps its newer service')
  })

for (const isRunning of [true, false])
  await t.test(`a restore of etcd fails check, if the server ${isRunning ? 'runs' : 'is stopped'} meanwhile`, { skip }, async t => {
    const { start, saveEtcd } = await scene(t)
    let server = await start('one')
    await server.must('share api --with web@acme')
    await server.must('import log@acme --for web')
    const { AccessorID } = JSON.parse(await server.must('acl token create --service-identity web --format json'))
    const restoreEtcd = await saveEtcd()
    await until('the server can write', () => server.must('kv put a 1'))
    for (const line of ['unshare api --with web@acme', 'unimport log@acme --for web', `acl token delete --accessor-id ${AccessorID}`])
      await server.must(line)
    const problems = async () =>
      (await server.run('check')).stdout.split('\n').filter(line => /restore of etcd has|etcd returned/.test(line))
    t.same(await problems(), [], 'a restart of etcd is no rollback')

    if (!isRunning) await server.stop()
    await restoreEtcd()
    if (!isRunning) server = await start('one')
    await until('check lists the access that has returned', async () => (await problems()).length === 4)
    const { code, stdout } = await server.run('check')
    t.equal(code, 1, 'check fails')
    t.same(server.parts.tables.revocations().value.all, [], 'the server has stored no revocation by itself')
    t.match(await server.must('audit'), 'etcd-rollback', 'the rollback is audited')
    for (const line of [/reopened api for web@acme/, /reopened the import of log@acme for web/, /brought back the deleted token/])
      await server.must(advised(stdout, line))
    await until('only the warning remains after the advised commands', async () => (await problems()).length === 1)
    await server.must(advised(stdout, /etcd returned/))
    await until('the acknowledgement ends the warning', async () => (await problems()).length === 0)
  })

await t.test('lifts and tokens that a stopped server has missed are no rollback', { skip }, async t => {
  const { start } = await scene(t)
  const one = await start('one')
  await one.must('partition create --name team')
  for (const flag of ['', ' --partition team'])
    for (const verb of ['share', 'unshare']) await one.must(`${verb} api --with web@acme${flag}`)
  await (await start('two')).stop()
  await until('the second server has left', async () => one.parts.servers.list().value.length === 1)
  await one.must('share api --with web@acme')
  await one.must('acl token create --service-identity web')
  await one.must('partition delete team --force')
  await until('the partition is gone', async () => !one.parts.tables.hasPartitions)
  t.same((await (await start('two')).parts.backup.status()).rollbacks, [])
})
