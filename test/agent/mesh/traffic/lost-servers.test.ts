// What `isthmus top` says when a member of a real etcd and a server are killed.
import t from 'tap'
import { against } from '../../../cli/harness.ts'
import { advised } from '../../../support/scenes/advised.ts'
import { onlyDeep } from '../../../support/deep.ts'
import { skipWithoutEtcd, startEtcd } from '../../../support/etcd.ts'
import { ClusterProcess, until } from '../../../support/processes.ts'

const skip = skipWithoutEtcd

t.test('top names a lost member of etcd and a lost server', { skip, timeout: 600_000 }, async t => {
  const etcd = await startEtcd({ members: 3 })
  const servers: ClusterProcess[] = []
  t.teardown(async () => {
    await Promise.all(servers.map(each => each.stop()))
    await etcd.close()
  })
  const shared = { encrypt: Buffer.alloc(32, 1).toString('base64'), store: { etcd: { endpoints: etcd.endpoints } } }
  for (const name of ['s1', 's2']) servers.push(await ClusterProcess.startInsecure('east', { ...shared, node_name: name }))
  const cli = against(`127.0.0.1:${servers[1]!.ports.http}`)
  const shows = async (text: RegExp) => {
    const isShown = async () => {
      const { stdout, stderr } = await cli(['top'])
      if (!text.test(stdout)) throw new Error(stdout + stderr)
      return stdout
    }
    const shown = await until(text.source, isShown, 90_000, 500)
    t.pass(text.source)
    return shown
  }
  await shows(/No problems\./)
  await etcd.members[0]!.stop()
  await shows(/In etcd, member \S+ \(\S+\) does not answer; one more failure may stop all writes/)
  await etcd.members[0]!.start()
  await shows(/No problems\./)
  await servers[0]!.killAgent()
  const command = advised(await shows(/Server s1 is down/), /Server s1 is down/)
  await t.test('the advised command removes the lost server', { skip: onlyDeep }, async t => {
    t.match(await cli(command.split(' ')), { code: 0 })
    await until('the problem is gone', async () => (await cli(['top'])).stdout.includes('No problems.'))
  })
})
