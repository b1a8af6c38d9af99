/** Resolves recursors that are configured by name. Runs when the agent starts and when it reloads. */
import { lookup } from 'node:dns/promises'
import { isIP } from 'node:net'
import { hostPort } from '../../../lib/net/address.ts'
import { messageOf } from '../../../lib/errors.ts'
import type { Logger } from '../../../lib/log.ts'

/** Turns `host` and `host:port` into addresses. Names that do not resolve are left out with a warning. */
export async function resolveRecursors(recursors: readonly string[], logger: Logger): Promise<string[]> {
  const found = await Promise.all(
    recursors.map(async text => {
      const [, host = text, port = '53'] = /^([^:]+):(\d+)$/.exec(text) ?? []
      if (isIP(host.replace(/^\[(.+)\]$/, '$1')) !== 0 || text.startsWith('[')) return text
      try {
        return hostPort((await lookup(host)).address, port)
      } catch (error) {
        logger.warn(
          { recursor: text, error: messageOf(error) },
          'cannot resolve the name of a recursor; DNS queries are not forwarded to it',
        )
        return []
      }
    }),
  )
  return found.flat()
}
