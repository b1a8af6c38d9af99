/** Fetches the `Config` of proxy-defaults from a server, because a client agent stores no config entries. */
import { once } from 'node:events'
import type { ClientRequest, IncomingMessage } from 'node:http'
import { json } from 'node:stream/consumers'
import { setTimeout as delay } from 'node:timers/promises'

type Config = Readonly<Record<string, unknown>> | undefined

/** How long to wait for a server. After that the last known `Config` is used, so that local services can be read during an outage. */
const timeoutMs = 1000

export function centralConfigOf(
  request: (path: string, headers: Record<string, string>) => ClientRequest,
): (token: string) => Promise<Config> {
  let known: Config
  const ask = async (sent: ClientRequest) => {
    const [answer] = (await once(sent.on('error', () => {}).end(), 'response')) as [IncomingMessage]
    if (answer.statusCode === 200) return void (known = ((await json(answer)) as { Config?: Config }).Config)
    if (answer.resume().statusCode === 404) known = undefined
  }
  return async token => {
    const sent = request('/v1/config/proxy-defaults/global', token === '' ? {} : { 'x-consul-token': token })
    const answered = new AbortController()
    const giveUp = delay(timeoutMs, undefined, { signal: answered.signal }).then(() => sent.destroy())
    await Promise.race([ask(sent), giveUp]).catch(() => {})
    answered.abort()
    return known
  }
}
