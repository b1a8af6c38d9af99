/** Five hosts with traffic move from a real Consul to isthmus and back, by the blocks of docs/move-from-consul.md. */
import { spawnSync } from 'node:child_process'
import t from 'tap'
import { missingForNetwork } from '../servers/network.ts'
import { moveThereAndBack } from './move/there-and-back.ts'

t.setTimeout(1_200_000)

function missing(): string | undefined {
  const unset = ['CONSUL_BIN', 'ENVOY_BIN'].filter(name => !process.env[name])
  const tools = ['curl', 'jq', 'openssl'].filter(tool => spawnSync(tool, ['--version']).error !== undefined)
  return unset.length + tools.length > 0 ? `it needs ${[...unset, ...tools].join(', ')}` : missingForNetwork()
}

const reason = missing()
const skip = reason === undefined ? false : `no datacenter was moved: ${reason}`

t.test('five hosts move to isthmus and back under traffic', { skip }, async t => {
  const { moves, entries, ended } = await moveThereAndBack(text => t.comment(text.trim()))
  for (const { to, steps, sent, failed, closed, nodes, entries: after } of moves) {
    const minutes = ((steps.at(-1)!.endedMs - steps[0]!.beganMs) / 60_000).toFixed(1)
    t.comment(`to ${to}: ${steps.length} steps, ${minutes} minutes, ${failed.length} of ${sent} requests failed`)
    t.comment(`Envoys closed ${closed} TCP connections`)
    t.ok(closed <= 9 * 2 * 2, 'each of nine TCP callers is cut at most once for each of two revocations and two instances')
    t.same(failed.toSorted().slice(0, 40), [], `no other call fails on the way to ${to}`)
    t.ok(sent > 1000, 'the apps have called')
    t.same(nodes, { left: [], entered: ['host-1', 'host-2', 'host-3', 'host-4', 'host-5'] }, 'all hosts have moved')
    t.same(after, [entries, entries], 'nothing is left of the bridge')
  }
  t.same(ended, [], 'the Envoys are those that Consul started')
})
