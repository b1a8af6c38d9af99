/** Moves a connected socket to another process. Node's own way to send a socket also ties the server's `close` to that process. */
import { Socket, type AddressInfo, type SocketConstructorOpts } from 'node:net'
import { setRemoteAddress, streamHandleOf, type Handle } from './handles.ts'
import { socketOptions, useSharedBuffer } from './socket-reads.ts'

/** Stops reading, and returns the handle to send. The caller must destroy the socket once that is sent. */
export function handleToPass(socket: Socket): Handle | undefined {
  const handle = streamHandleOf(socket)
  handle?.readStop()
  return handle
}

/** Wraps a received handle in a paused socket. `client` is the remote address that the sender knew, possibly from a load balancer. */
export function socketOfHandle(handle: Handle, client: AddressInfo): Socket {
  const socket = useSharedBuffer(new Socket({ ...socketOptions, handle } as unknown as SocketConstructorOpts))
  setRemoteAddress(socket, client)
  return socket.pause()
}
