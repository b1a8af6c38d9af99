// Probes for what some machines lack, such as a Mac. Each returns a value for tap's `skip`: the reason, or false if the case can run.
import { spawnSync } from 'node:child_process'
import { createSocket } from 'node:dgram'
import { once } from 'node:events'
import { existsSync, readdirSync } from 'node:fs'
import { createServer } from 'node:net'

type Skip = string | false

export const needsProc = (): Skip => !existsSync('/proc/self/status') && 'needs /proc'

export const needsProgram = (name: string): Skip => spawnSync(name, ['--version']).error !== undefined && `needs ${name}`

/** The `openssl` of macOS is LibreSSL, which has other flags and output. */
export const needsOpenssl = (): Skip =>
  !/^OpenSSL [3-9]/.test(String(spawnSync('openssl', ['version']).stdout)) && 'needs the openssl command of OpenSSL 3 or later'

/** Use this only for kernel behaviour that has no simple probe. */
export const needsLinux = (feature: string): Skip => process.platform !== 'linux' && `needs Linux for ${feature}`

export async function needsLoopback(...addresses: string[]): Promise<Skip> {
  for (const address of addresses) {
    const server = createServer()
    try {
      await once(server.listen(0, address), 'listening')
    } catch {
      return `needs the loopback address ${address}`
    }
    server.close()
  }
  return false
}

/** Connecting a UDP socket only looks up the route, and sends nothing. */
export async function needsNoRouteTo(address: string): Promise<Skip> {
  const socket = createSocket('udp4').bind(0, '127.0.0.1')
  try {
    socket.connect(9, address)
    await once(socket, 'connect')
    return `needs a system that refuses to connect to ${address}`
  } catch {
    return false
  } finally {
    socket.close()
  }
}

/** Debian keeps the server programs of PostgreSQL off the PATH. */
export function addPostgresToPath(): void {
  const debian = '/usr/lib/postgresql'
  if (existsSync(debian)) process.env['PATH'] += `:${debian}/${readdirSync(debian).at(-1)}/bin`
}
