/**
 * Keeps a socket in the state `connecting` until its destination is known. The app's calls on the socket are queued meanwhile, and replayed
 * afterwards.
 */
import type { Socket } from 'node:net'

const held = ['_read', '_write', '_writev', '_final', 'ref', 'unref'] as const

export function deferConnect<T>(socket: Socket, destination: Promise<T>, connect: (found: T) => void): void {
  if (socket.destroyed) (socket as unknown as { _undestroy(): void })._undestroy()
  // After a socket has ended, Node sets a `write` property on the instance that refuses writes. Remove it, because the socket is reused.
  Reflect.deleteProperty(socket, 'write')
  const calls: [string, unknown[]][] = []
  for (const name of held) Reflect.set(socket, name, (...args: unknown[]) => calls.push([name, args]) && socket)
  Object.assign(socket, { connecting: true })
  let isOver = false
  const release = () => {
    isOver = true
    socket.off('close', release)
    for (const name of held) Reflect.deleteProperty(socket, name)
  }
  socket.prependListener('close', release)
  void destination.then(found => {
    if (isOver || socket.destroyed) return
    release()
    // Disable `_undestroy`: Node calls it on connect to reset the stream, which would lose an earlier `end()`.
    Object.assign(socket, { connecting: false, _undestroy: () => {} })
    try {
      connect(found)
      for (const [name, args] of calls) Reflect.apply(Reflect.get(socket, name) as () => void, socket, args)
    } catch (error) {
      socket.destroy(error as Error)
    } finally {
      Reflect.deleteProperty(socket, '_undestroy')
    }
  })
}
