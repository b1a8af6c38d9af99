// A peering that waits for its peer says so, and what to do after the restore of a snapshot that is older than the token in use.
import t from 'tap'
import type { Logger } from '../../src/lib/log.ts'
import { silentLogger } from '../../src/lib/log.ts'
import { agentWithHttp } from '../support/scenes/agent-parts.ts'
import { until } from '../support/processes.ts'
import { against } from './harness.ts'

void t.test('after a restore the side that is dialled says what it waits for, and a new token mends it', async t => {
  const warned: unknown[] = []
  const logger: Logger = silentLogger()
  logger.warn = ((facts: { peer?: string }, text: string) =>
    void (/waits for its peer/.test(text) && warned.push([facts, text]))) as Logger['warn']
  const west = await agentWithHttp({ datacenter: 'west', logger })
  t.teardown(() => west.close())
  const east = await agentWithHttp({ datacenter: 'east' })
  t.teardown(() => east.close())
  const [atWest, atEast] = [against(west.url), against(east.url)]
  const read = async () => (await atWest(['peering', 'read', '-name', 'east'])).stdout
  const establish = async () => {
    const token = (await atWest(['peering', 'generate-token', '-name', 'east'])).stdout
    t.match(await atEast(['peering', 'establish', '-name', 'west', '-peering-token', '-'], token), { code: 0, stderr: '' })
    await until('the peering is active', async () => /State: +ACTIVE/.test(await read()))
  }
  await atWest(['peering', 'generate-token', '-name', 'east'])
  const waits =
    /State: +PENDING[^]*Warnings:\n +waiting for the peer to connect[^]*generate-token -name east and establish the peering there again/
  t.match(await read(), waits)
  const file = `${t.testdir()}/old.snap`
  t.match(await atWest(['snapshot', 'save', file]), { code: 0 })
  await establish()
  t.notMatch(await read(), /waiting for the peer/)
  t.same(warned, [])

  t.match(await atWest(['snapshot', 'restore', file]), { code: 0 })
  t.match(await read(), waits)
  t.match(warned, [[{ peer: 'east' }, /generate a new token here and establish it there again$/]])
  await establish()
  t.notMatch(await read(), /waiting for the peer/)
})
