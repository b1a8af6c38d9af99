// A proxy whose token the agent refuses: it says what is missing, and reads its token file again for the next attempt.
import { writeFileSync } from 'node:fs'
import { createServer } from 'node:http'
import type { AddressInfo } from 'node:net'
import { join } from 'node:path'
import t from 'tap'
import { createLogger } from '../../../src/lib/log.ts'
import { startSidecar } from '../../support/sidecars.ts'
import { until } from '../../support/scenes/proxy-scene.ts'

t.test('a proxy without a plan says that it serves nothing, and takes the next token from its file', async t => {
  const seen: (string | undefined)[] = []
  const agent = createServer((incoming, outgoing) => {
    seen.push(incoming.headers['x-consul-token'] as string | undefined)
    outgoing.writeHead(403).end(`Permission denied: token lacks permission 'service:write' on "web"`)
  })
  await new Promise<void>(resolve => agent.listen(0, '127.0.0.1', resolve))
  t.teardown(() => agent.close())
  const lines: { msg: string; problem?: string }[] = []
  const logger = createLogger({ stream: { write: (line: string) => void lines.push(JSON.parse(line) as (typeof lines)[0]) } })
  const tokenFile = join(t.testdir({ token: 'first\n' }), 'token')
  const url = `http://127.0.0.1:${(agent.address() as AddressInfo).port}`
  const sidecar = await startSidecar({ proxyId: 'web-sidecar-proxy', agent: { url, tokenFile }, logger })
  t.teardown(() => sidecar.close())
  await until(() => seen.length > 0)
  writeFileSync(tokenFile, 'two lines\nare no token')
  const attempts = seen.length
  await until(() => seen.length > attempts)
  writeFileSync(tokenFile, 'second\n')
  await until(() => seen.includes('second'))
  t.same([...new Set(seen)], ['first', 'second'], 'only the two valid tokens are sent, in order')
  const refused = lines.filter(each => each.msg.startsWith('not following the agent'))
  t.equal(refused.length, 1)
  t.match(refused[0], { msg: /serves nothing until/, problem: /needs service:write .* lacks permission 'service:write' on "web"/ })
})
