// A command and its proxy send the same credentials, in whichever form they were given.
import { execFileSync, spawn } from 'node:child_process'
import { once } from 'node:events'
import { rmSync, writeFileSync } from 'node:fs'
import { createServer } from 'node:http'
import type { AddressInfo } from 'node:net'
import { join } from 'node:path'
import t from 'tap'
import { AgentClient } from '../../src/api-client/client.ts'
import { InternalClient } from '../../src/api-client/internal-client.ts'

const server = createServer(({ headers }, response) => response.end(JSON.stringify([headers['x-consul-token'], headers.authorization])))
await once(server.listen(0, '127.0.0.1').unref(), 'listening')
const httpAddr = `127.0.0.1:${(server.address() as AddressInfo).port}`
const { signal } = new AbortController()

type Step = (path: string) => unknown
const write = (text: string, encoding?: BufferEncoding) => (path: string) => writeFileSync(path, text, encoding)
const forms: Record<string, [before: Step, afterStart?: Step]> = {
  'UTF-8 with a byte-order mark': [write('\uFEFFsecret\r\n')],
  'UTF-16': [write('\uFEFFsecret\r\n', 'utf16le')],
  'a pipe': [path => [execFileSync('mkfifo', [path]), spawn('sh', ['-c', 'echo secret >"$0"', path])]],
  replaced: [write('old'), write('secret')],
  truncated: [write('secret'), write('')],
  deleted: [write('secret'), rmSync],
}

for (const [form, [before, afterStart]] of Object.entries(forms)) {
  t.test(`a token file: ${form}`, async t => {
    const tokenFile = join(t.testdir(), 'token')
    before(tokenFile)
    const client = new AgentClient({ httpAddr, tokenFile }, { env: { CONSUL_HTTP_AUTH: 'me:pw' } })
    afterStart?.(tokenFile)
    const sent = ['secret', `Basic ${btoa('me:pw')}`]
    t.same(await new InternalClient(client.endpoint).put('/', {}, signal), sent, 'the proxy')
    t.same(client.parse((await client.request('GET', '/')).body), sent, 'the command')
  })
}

t.test('a TLS file that is missing fails the stream of a proxy, and does not throw', async t => {
  const client = new InternalClient({ url: `https://${httpAddr}`, tls: { caFile: join(t.testdir(), 'missing.pem') } })
  t.match(await new Promise(resolve => client.stream('/', resolve, resolve)), /missing\.pem/)
})
