/** Applies `unix_sockets` to a socket of the HTTP API. Until that has succeeded, only the agent's user can connect. */
import { execFile } from 'node:child_process'
import { chmod, chown } from 'node:fs/promises'
import { promisify } from 'node:util'
import { messageOf } from '../../../lib/errors.ts'
import type { Logger } from '../../../lib/log.ts'

export type SocketAccess = Partial<Record<'mode' | 'user' | 'group', string | undefined>>

const lookUpMs = 10_000

/**
 * Listens on a unix socket and applies its owner and mode. `listen` must bind the socket synchronously. A failure to apply `access` is only
 * logged, so that an upgrade does not stop an agent.
 */
export async function listenWithAccess(path: string, access: SocketAccess, listen: () => Promise<void>, logger: Logger): Promise<void> {
  // Create the socket as private: a client that connected before the chmod would keep its connection.
  const umask = process.umask(0o077)
  const listening = listen()
  process.umask(umask)
  await listening
  try {
    await setOwner(path, access)
    await chmod(path, access.mode || 0o777 & ~umask)
  } catch (error) {
    logger.error(
      { path, error: messageOf(error) },
      'cannot apply unix_sockets, so only the owner of the socket can connect; correct it and restart',
    )
  }
}

async function setOwner(path: string, { user = '', group = '' }: SocketAccess): Promise<void> {
  if (/^\d*$/.test(user + group)) return chown(path, Number(user || -1), Number(group || -1))
  // Node cannot look up user and group names, so the chown program does it.
  await promisify(execFile)('chown', ['--', group ? `${user}:${group}` : user, path], { timeout: lookUpMs })
}
