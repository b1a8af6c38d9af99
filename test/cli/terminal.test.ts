// Text of other users cannot control a terminal or forge a line of a log. Pipes get it unchanged.
import { execFile, spawnSync } from 'node:child_process'
import { promisify } from 'node:util'
import t from 'tap'
import { urlForLog } from '../../src/agent/apis/http/request-log.ts'
import { createLogger, logText, parseLogLine } from '../../src/lib/log.ts'
import { shellWord } from '../../src/lib/text/shell-word.ts'
import { agentWithHttp } from '../support/scenes/agent-parts.ts'
import { loudly } from '../support/go-program.ts'
import { cliPath } from '../support/processes.ts'

const run = promisify(execFile)
const hostile = 'é\u001b[2J\u009b\u202e'
const shown = String.raw`é\u001b[2J\u009b\u202e`
const skip = loudly(
  spawnSync('script', ['-qec', 'true', '/dev/null']).status === 0 ? undefined : 'script of util-linux makes no terminal here',
)

void t.test('a terminal shows control characters as escapes', { skip }, async t => {
  const agent = await agentWithHttp()
  t.teardown(() => agent.close())
  await agent.parts.kv.put('a', Buffer.from(`${hostile}\n\tb`), {})
  await agent.parts.localAgent.registerService({ name: 'web', tags: [hostile] })
  const command = (words: string) => `${[process.execPath, cliPath].map(shellWord).join(' ')} ${words} -http-addr=${agent.url}`
  const inTerminal = async (words: string) => (await run('script', ['-qec', command(words), '/dev/null'])).stdout
  t.equal(await inTerminal('kv get a'), `${shown}\r\n\tb\r\n`)
  t.equal(await inTerminal('catalog services -tags'), `consul  \r\nweb     ${shown}\r\n`)
  t.equal((await run('sh', ['-c', command('kv get a')])).stdout, `${hostile}\n\tb\n`)
})

void t.test('a log line stays one line of text, and its JSON keeps the value', async t => {
  let line = ''
  createLogger({ stream: { write: text => (line = text) } }).info({ service: `${hostile}\n` }, 'registered')
  t.ok(line.includes(shown))
  const parsed = parseLogLine(line)!
  t.same(parsed.fields, { service: `${hostile}\n` })
  t.equal(logText(parsed).split('agent: ')[1], `registered: service=${shown}\\u000a\n`)
})

void t.test('headers that the web UI gives to why are not logged', async t => {
  const view = encodeURIComponent(':why?source=web&header=Authorization%3A+Bearer+x')
  t.equal(urlForLog(`/views?name=%3Acluster&name=${view}`), '/views?name=%3Acluster&name=<hidden>')
})
