/**
 * Chooses the loopback address of one app. An app that binds `localhost` may get only ::1, so that is tried when 127.0.0.1 refuses. Another
 * program may have the same port on ::1, and must not get the app's calls while the app is down. So ::1 is never tried for a port that was
 * ever open on 127.0.0.1.
 */
import { listeningAddresses } from './listeners.ts'

export const ipv4Loopback = '127.0.0.1'

/**
 * The name of the health check that a service gets if it defines none. This check falls back to ::1 as the sidecar does, whereas a
 * configured check uses only its configured address.
 */
export const appCheckName = 'App Listening'

const foreignPorts = new Set<number>()

/** Records that another program listened on this port of ::1 before this process started its app. */
export function noteForeignListener(port: number): void {
  foreignPorts.add(port)
}

export class Loopback {
  readonly #ipv4Ports = new Set<number>()

  /**
   * Connects to 127.0.0.1, and to ::1 if that is refused and allowed. `attempt` connects to one address. If both fail, the result for
   * 127.0.0.1 is returned.
   */
  async connect<Result extends { ok: boolean }>(
    port: number,
    attempt: (address: string) => Promise<Result>,
    isRefused: (result: Result) => boolean,
  ): Promise<Result> {
    const first = await attempt(ipv4Loopback)
    if (first.ok) this.#ipv4Ports.add(port)
    if (!isRefused(first) || this.#ipv4Ports.has(port) || foreignPorts.has(port)) return first
    const second = await attempt('::1')
    return second.ok ? second : first
  }

  /** Records whether the port is open on 127.0.0.1, so that this is known before the first call to the app. */
  async observe(port: number): Promise<void> {
    if (this.#ipv4Ports.has(port)) return
    if ((await listeningAddresses(port)).some(each => each === ipv4Loopback || each === '0.0.0.0')) this.#ipv4Ports.add(port)
  }
}
