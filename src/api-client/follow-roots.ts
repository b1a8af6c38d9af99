/**
 * Keeps a file in sync with the cluster's CA roots, for proxies that verify the servers with that file. A blocking query is used, because a
 * new root that no earlier root cross-signs can arrive only over a connection that is already open.
 */
import { readFileSync } from 'node:fs'
import { setTimeout as delay } from 'node:timers/promises'
import { Backoff } from '../lib/time/backoff.ts'
import { replaceFile } from '../lib/host/replace-file.ts'
import type { AgentAddress } from '../lib/net/agent-address.ts'
import { readLimited } from '../lib/net/read-limited.ts'
import { once } from 'node:events'
import type { IncomingMessage } from 'node:http'
import type { RootList } from '../wire/api/connect.ts'
import { requestAgent } from './request.ts'

const waitSeconds = 60
const maxBytes = 1024 * 1024

/** Runs for the life of the process, and does not keep it alive. */
export async function followRoots(server: () => AgentAddress, caFile: string, mode: number): Promise<never> {
  const backoff = new Backoff({ firstMs: 250, maxMs: 5000, jitter: 0.5 })
  for (let index = '0'; ;) {
    try {
      // Send no ACL token. The roots are public, and a proxy whose token is refused will need current roots when it gets a new token.
      const request = requestAgent(
        { ...server(), token: '', tokenFile: undefined },
        {
          path: `/v1/connect/ca/roots?index=${index}&wait=${waitSeconds}s`,
          headers: { connection: 'close' },
          signal: AbortSignal.timeout(2000 * waitSeconds),
        },
      )
      request.on('socket', socket => socket.unref()).on('error', () => undefined)
      const [response] = (await once(request.end(), 'response')) as [IncomingMessage]
      const { Roots } = JSON.parse((await readLimited(response, maxBytes)).toString()) as RootList
      const pems = Roots.map(each => each.RootCert).join('\n')
      if (pems !== '' && pems !== readFileSync(caFile, 'utf8')) replaceFile(caFile, pems, mode)
      index = String(Number(response.headers['x-consul-index']) || 0)
      if (index !== '0') backoff.reset()
    } catch {
      // Do not log the error: the proxy already reports an unreachable server. Reset the blocking query's index, because a server that was
      // restored from a backup may have a lower one.
      index = '0'
    }
    if (index === '0') await delay(backoff.nextMs(), undefined, { ref: false })
  }
}
