/** Builds the error of a listener that the agent cannot open, with the setting to change. */
import { isMissingAddress } from '../../lib/dial/listeners.ts'
import { MeshError, messageOf } from '../../lib/errors.ts'

/** The configuration keys that choose the port and the address of each listener. */
const settings = {
  HTTP: { port: 'ports.http', address: 'client_addr (--client) or addresses.http' },
  HTTPS: { port: 'ports.https', address: 'client_addr (--client) or addresses.https' },
  DNS: { port: 'ports.dns', address: 'client_addr (--client) or addresses.dns' },
  gRPC: { port: 'ports.grpc', address: 'client_addr (--client) or addresses.grpc' },
  'gRPC with TLS': { port: 'ports.grpc_tls', address: "a server's bind_addr (--bind), a client's client_addr, or addresses.grpc_tls" },
  'agents of other hosts': { port: 'ports.server', address: 'bind_addr (--bind)' },
}

export type ListenerName = keyof typeof settings

export function listenError(listener: ListenerName, where: string, error: unknown): MeshError {
  const { port, address } = settings[listener]
  const { code } = error as NodeJS.ErrnoException
  const remedy = isMissingAddress(code)
    ? `this host has no such address, so correct ${address}`
    : `${code === 'EADDRINUSE' ? 'stop the process that uses it, or ' : ''}set ${port}`
  return new MeshError('unavailable', `cannot listen for ${listener} on ${where}: ${messageOf(error)}; ${remedy}`, { cause: error })
}
