/** Parses and checks the `host:port` addresses of flags. The host is an IP literal or a name. */
import { InvalidArgumentError } from 'commander'
import { createServer } from 'node:net'
import { UserError } from '../lib/user-error.ts'
import { hostPort, isLoopbackHost, type HostPort } from '../lib/net/address.ts'

/** Parses the value of a `host:port` flag. Pass this function to commander as the flag's parser. */
export function parseHostPort(text: string): HostPort {
  const match = /^(?:\[([0-9a-fA-F:.]+)\]|([A-Za-z0-9._-]+)):(\d{1,5})$/.exec(text)
  const port = Number(match?.[3])
  if (!match || port > 65_535) throw new InvalidArgumentError('write it as host:port.')
  return { host: (match[1] ?? match[2])!, port }
}

/** Parses the value of a `host:port` flag, and accepts only loopback hosts. */
export function parseLoopback(text: string): HostPort {
  const address = parseHostPort(text)
  if (!isLoopbackHost(address.host)) throw new InvalidArgumentError('this must be a loopback address, such as 127.0.0.1.')
  return address
}

/** Throws if this process cannot listen on the address. Called before a command registers a service there. */
export async function checkListenable(address: HostPort, flag: string): Promise<void> {
  const server = createServer()
  try {
    await new Promise<void>((resolve, reject) => {
      server.once('error', reject)
      server.listen(address.port, address.host, resolve)
    })
  } catch (error) {
    const { code = '' } = error as NodeJS.ErrnoException
    const next =
      code === 'EADDRINUSE'
        ? `stop the process that uses it, or choose another ${flag}`
        : code === 'EADDRNOTAVAIL'
          ? `this machine has no such address; ${flag} is one of its own`
          : `choose another ${flag}`
    throw new UserError(
      `cannot listen on ${address.port === 0 ? address.host : hostPort(address.host, address.port)} (${code}): ${next}`,
      1,
      { cause: error },
    )
  }
  await new Promise(resolve => server.close(resolve))
}
