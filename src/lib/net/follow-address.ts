/** Follows an advertised address that was derived from the host's network, which DHCP or an operator may change while the process runs. */
import { isLoopbackHost } from './address.ts'
import type { Clock, Timer } from '../clock.ts'
import { messageOf } from '../errors.ts'
import type { Logger } from '../log.ts'
import { isOwnAddress } from './own-addresses.ts'

const lookEveryMs = 2000

export interface FollowOptions {
  /** The address at the start. It is preferred whenever the host has it, so that a new interface or route moves nothing. */
  first: string
  /** Returns the address that the process would choose if it started now. Undefined or loopback while the host has none. */
  derive: () => string | undefined | Promise<string | undefined>
  /** Advertises a new address. It is called again if it throws. */
  move: (address: string) => Promise<void>
  clock: Clock
  logger: Logger
}

export function followAddress({ first, derive, move, clock, logger }: FollowOptions): { close(): void } {
  let current = first
  let problem = ''
  let timer: Timer | undefined
  const look = async () => {
    const address = !isLoopbackHost(first) && isOwnAddress(first) ? first : await derive()
    if (timer === undefined || address === undefined || address === current || isLoopbackHost(address)) return
    await move(address)
    logger.warn({ before: current, address }, 'the address of this host has changed; advertising the new one')
    current = address
  }
  const warn = (error: unknown) => {
    if (messageOf(error) !== problem) logger.warn({ error: messageOf(error) }, 'cannot follow the address of this host; retrying')
    problem = messageOf(error)
  }
  const schedule = () => {
    timer = clock.after(lookEveryMs, () => {
      void look()
        .catch(warn)
        .finally(() => timer && schedule())
    })
  }
  schedule()
  return {
    close() {
      timer?.cancel()
      timer = undefined
    },
  }
}
