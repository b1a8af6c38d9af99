// The ports that a client agent chooses for sidecars, which kept snapshots name.
import { writeFileSync } from 'node:fs'
import { join } from 'node:path'
import t from 'tap'
import { FormerPorts } from '../../../src/agent/client/former-ports.ts'
import { SidecarPorts } from '../../../src/agent/nodes/local/sidecar-ports.ts'
import { silentLogger } from '../../../src/lib/log.ts'

/** One run of an agent, in which these sidecars are registered and deregistered one after another. */
async function chosen(path: string, ids: string[], max = 3): Promise<number[]> {
  const history = new FormerPorts(path, silentLogger())
  const ports = new SidecarPorts({ min: 1, max }, new Map(), history)
  const given = ids.map(id => {
    const port = ports.reserve(id)
    ports.release(id)
    return port
  })
  await history.close()
  return given
}

t.test('a sidecar gets its port again, also after a restart of the agent', async t => {
  const path = join(t.testdir(), 'client', 'ports.json')
  t.same(await chosen(path, ['a', 'b', 'a']), [1, 2, 1])
  t.same(await chosen(path, ['b', 'c', 'a']), [2, 3, 1])
  t.same(await chosen(path, ['d', 'b']), [2, 3], 'once all were used, the one chosen longest ago goes first')
  t.same(await chosen(path, ['b'], 2), [1], 'not outside of the range')
  writeFileSync(path, '[["b",')
  t.same(await chosen(path, ['d']), [1], 'a damaged file is passed over')
})
