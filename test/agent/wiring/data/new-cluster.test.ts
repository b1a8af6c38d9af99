// A server with a mistake in its datacenter does not begin a cluster beside the one that it is to join.
import t from 'tap'
import { freePorts } from '../../../support/free-ports.ts'
import { severalServers } from '../../../support/scenes/several-servers.ts'

t.test('a new cluster does not begin while the configuration names a server of another datacenter', async t => {
  const scene = async (datacenter: string, retryJoin: string[]) => {
    const cluster = await severalServers({ settings: { datacenter, retry_join: retryJoin } })
    t.teardown(() => cluster.close())
    return cluster
  }
  const [dead] = await freePorts(1)
  const one = await (await scene('east', [`127.0.0.1:${dead}`])).start('one')
  const living = `127.0.0.1:${one.parts.nodes.port}`
  const text = `retry_join names the server ${living}, which is in the datacenter east, and this server is in eats: it would create a separate cluster; correct "datacenter", or take this server out of retry_join`
  await t.rejects((await scene('eats', [`127.0.0.1:${dead}`, living])).start('two'), { message: text })

  const same = await (await scene('east', [living])).start('four')
  t.equal(same.parts.config.datacenter, 'east')
})
