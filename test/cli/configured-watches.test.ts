// The watches of an agent: one that cannot run costs only a log line, and none repeats past events.
import { readFileSync } from 'node:fs'
import { join } from 'node:path'
import t from 'tap'
import { ConfiguredWatches } from '../../src/cli/commands/cluster/agent/configured-watches.ts'
import { processContext } from '../../src/cli/context.ts'
import { createLogger } from '../../src/lib/log.ts'
import { severalServers } from '../support/scenes/several-servers.ts'
import { eventually } from '../support/until.ts'

async function messagesOf(watch: Record<string, unknown>, env: Record<string, string> = {}): Promise<string[]> {
  const messages: string[] = []
  const logger = createLogger({ stream: { write: line => void messages.push((JSON.parse(line) as { msg: string }).msg) } })
  const watches = new ConfiguredWatches(logger, { ...processContext(), env })
  // Nothing listens on port 1.
  watches.apply([{ type: 'key', key: 'a', args: ['true'], ...watch }], { url: 'http://127.0.0.1:1' })
  await eventually(() => messages.length > 0)
  await watches.close()
  return messages
}

t.test('a token that cannot be sent ends its watch alone', async t => {
  t.same(await messagesOf({ token: 'two\nlines' }), ['watch stopped by an error; correct its definition and reload'])
})

t.test('the token file of commands is not that of watches', async t => {
  t.same(await messagesOf({}, { CONSUL_HTTP_TOKEN_FILE: '/no/such/file' }), ['watch cannot read the API; retrying'])
})

t.test('the handler gets no event that was fired before its agent started', async t => {
  const cluster = await severalServers()
  const watches = new ConfiguredWatches(createLogger({ level: 'error' }), processContext())
  t.teardown(() => watches.close().then(() => cluster.close()))
  const { url } = await cluster.start('one')
  const file = join(t.testdir({ calls: '' }), 'calls')
  const calls = () => readFileSync(file, 'utf8').split('\n').slice(0, -1)
  await fetch(`${url}/v1/event/fire/before`, { method: 'PUT' })
  watches.apply([{ type: 'event', args: ['sh', '-c', 'cat >> "$0"', file] }], { url })
  await eventually(() => calls().length === 1)
  await fetch(`${url}/v1/event/fire/after`, { method: 'PUT' })
  await eventually(() => calls().length === 2)
  t.same(
    calls().map(line => (JSON.parse(line) as { Name: string }[]).map(each => each.Name)),
    [[], ['after']],
  )
})
