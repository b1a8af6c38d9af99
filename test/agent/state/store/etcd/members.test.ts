/** Writes go on when a member of etcd is killed or stands still, and each is made once. */
import t from 'tap'
import { openEtcdStore } from '../../../../../src/agent/state/store/etcd/etcd-store.ts'
import { silentLogger } from '../../../../../src/lib/log.ts'
import { leaderAmong, skipWithoutEtcd, startEtcd, type EtcdMember } from '../../../../support/etcd.ts'
import { ownNow } from '../../../../support/own-time.ts'
import { eventually } from '../../../../support/until.ts'
import { checkSpeed } from '../../../../support/speed.ts'

const logger = silentLogger()
/** Writes go on within this time after etcd has a leader again. On an idle machine it takes less than a second. */
const lateMs = 2000
/** No election is shorter, and a server waits as long for an answer. */
const noticeMs = 1000

void t.test(
  'with a member killed, or standing still, writes go on, none is lost and none is made twice',
  { skip: skipWithoutEtcd },
  async t => {
    const etcd = await startEtcd({ members: 3 })
    t.teardown(() => etcd.close())
    const stores = await Promise.all(
      etcd.endpoints.map((_, i) =>
        openEtcdStore({ endpoints: etcd.endpoints.toSpliced(0, i).concat(etcd.endpoints.slice(0, i)), prefix: 'm', logger }),
      ),
    )
    t.teardown(() => Promise.all(stores.map(store => store.close())))

    /** How often watches saw each key. */
    const seen = new Map<string, number>()
    stores[0]!.watch('', stores[0]!.revision, {
      onBatch: ({ events }) => events.forEach(({ key }) => seen.set(key, (seen.get(key) ?? 0) + 1)),
      onCompacted: () => t.fail('the history is long enough'),
    })
    const written = new Set<string>()
    const gaps = stores.map(() => 0)
    const lasts = stores.map(() => ownNow())
    const over = new AbortController()
    const writers = stores.flatMap((store, at) => {
      return Array.from({ length: 3 }, async (_, writer) => {
        for (let i = 0; !over.signal.aborted; i += 1) {
          const key = `${at}/${writer}/${i}`
          await store.txn({ compare: [{ key, modRevision: 0 }], ops: [{ op: 'put', key, value: Buffer.from('x') }] })
          written.add(key)
          const now = ownNow()
          gaps[at] = Math.max(gaps[at]!, now - lasts[at]!)
          lasts[at] = now
        }
      })
    })
    const pause = (ms: number) => new Promise(resolve => setTimeout(resolve, ms))
    /** The longest time without a write after the signal, less the time in which etcd had no leader. */
    const gapAfter = async (signal: NodeJS.Signals, member: EtcdMember): Promise<number> => {
      await pause(300)
      gaps.fill(0)
      const began = ownNow()
      if (signal === 'SIGKILL') await member.stop()
      else member.child.kill(signal)
      await pause(noticeMs)
      await leaderAmong(etcd.members.filter(each => each !== member))
      const electionMs = ownNow() - began
      // By now, a server that got no answer has noticed it.
      await pause(300)
      const resumed = ownNow()
      await eventually(() => lasts.every(last => last > resumed))
      return Math.max(...gaps) - electionMs
    }

    const killed = await leaderAmong(etcd.members)
    checkSpeed(t, 'the leader was killed', await gapAfter('SIGKILL', killed), lateMs)
    const members = (await stores[0]!.members!())!
    t.same(
      new Map(members.map(({ address, isHealthy }) => [address, isHealthy])),
      new Map(etcd.endpoints.map(url => [new URL(url).host, url !== killed.endpoint])),
    )
    await killed.start()
    const still = await leaderAmong(etcd.members)
    checkSpeed(t, 'the leader stands still', await gapAfter('SIGSTOP', still), lateMs)
    still.child.kill('SIGCONT')
    const leader = await leaderAmong(etcd.members)
    const follower = etcd.members.find(member => member !== leader)!
    checkSpeed(t, 'another one stands still', await gapAfter('SIGSTOP', follower), lateMs)
    follower.child.kill('SIGCONT')

    over.abort()
    await Promise.all(writers)
    await stores[0]!.catchUp()
    t.ok(written.size > 100)
    t.same(
      [...written].filter(key => seen.get(key) !== 1),
      [],
    )
    t.equal(seen.size, written.size)
  },
)
