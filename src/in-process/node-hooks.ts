/**
 * All patches of Node's own modules that route the calls of an unchanged app to the mesh. Every client library ends in `socket.connect`, so
 * no library is patched. A call that is not for the mesh reaches Node's function with its arguments unchanged.
 */
import dns from 'node:dns'
import { syncBuiltinESMExports } from 'node:module'
import { Server, Socket } from 'node:net'
import { portsOf } from '../mesh/plan/named-ports.ts'
import { names } from '../mesh/snapshot/resource-names.ts'
import type { UpstreamName } from '../mesh/snapshot/snapshot.ts'
import { memoryEndOf } from './memory-socket.ts'
import { nameOfStandIn, standInFor } from './stand-ins.ts'
import { meshNameIn, takeConnection, unknownName, type Destination, type UpstreamPorts } from './upstream-ports.ts'

type AnyFunction = (...args: unknown[]) => unknown

/** Replaces the function `owner[name]` with a wrapper that runs `call`. The wrapper keeps the function's name and other properties. */
export function wrap(owner: object, name: string, call: (original: AnyFunction, self: never, args: unknown[]) => unknown): void {
  const apply = (original: AnyFunction, self: never, args: unknown[]) => call(original, self, args)
  Reflect.set(owner, name, new Proxy(Reflect.get(owner, name) as AnyFunction, { apply }))
}

/** With `standInsOnly`, only connections to stand-in addresses (stand-ins.ts) are intercepted, not those to ports or names. */
export function hookConnections(ports: UpstreamPorts, { standInsOnly = false } = {}): void {
  wrap(Socket.prototype, 'connect', (connect, socket: Socket, args) => {
    const [options, onConnect] = connectArguments(args)
    const isLeft = options === undefined || (standInsOnly && nameOfStandIn(options.host ?? '') === undefined)
    const taken = isLeft ? undefined : takeConnection(socket, options, ports)
    if (taken === undefined) return connect.apply(socket, args)
    if (onConnect) socket.once('connect', onConnect)
    return taken === 'taken' ? socket : connect.call(socket, { ...options, host: undefined, port: undefined, ...taken })
  })
  // The wrappers of `node:http2` and `node:tls` do not forward `ref` and `unref` to their stream, so an idle gRPC channel would keep the
  // process alive.
  for (const name of ['ref', 'unref']) {
    wrap(Socket.prototype, name, (original, socket: Socket, args) => {
      const end = memoryEndOf(socket)
      if (end === undefined) return original.apply(socket, args)
      end.setReferenced(name === 'ref')
      return socket
    })
  }
}

/** Parses all argument forms of `socket.connect`, including the array in which `net.connect` passes its arguments. */
function connectArguments(args: unknown[]): [Destination | undefined, (() => void) | undefined] {
  const given = Array.isArray(args[0]) ? (args[0] as unknown[]) : args
  const [first, second] = given
  const last = given.at(-1)
  const onConnect = typeof last === 'function' ? (last as () => void) : undefined
  if (typeof first === 'string' && Number.isNaN(Number(first))) return [{ path: first }, onConnect]
  if (typeof first === 'string' || typeof first === 'number')
    return [{ port: first, host: typeof second === 'string' ? second : undefined }, onConnect]
  const { host, path } = (first ?? {}) as Record<string, unknown>
  // Node refuses other types with an error of its own.
  const isValid = typeof first === 'object' && first !== null && typeof (host ?? '') === 'string' && typeof (path ?? '') === 'string'
  return [isValid ? first : undefined, onConnect]
}

/**
 * Patches DNS lookups, so that a mesh name resolves to its stand-in address (stand-ins.ts). grpc-js needs this: it looks a name up before
 * it connects, and also asks for the name's TXT record.
 */
export function hookLookups(ports: UpstreamPorts): void {
  const nameIn = ([host]: unknown[]) => (typeof host === 'string' ? meshNameIn(host, ports) : undefined)
  const wantsAll = ([, options]: unknown[]) => (options as { all?: boolean } | undefined)?.all === true
  const addressOf = async (name: UpstreamName) => {
    const found = portsOf(names.of(name), ports.place) ?? ports.named(name) ?? (await ports.resolve(name))
    if (typeof found === 'string') throw unknownName(name, found)
    return { address: standInFor(name), family: 4 }
  }
  wrap(dns, 'lookup', (lookup, self, args) => {
    const [name, done] = [nameIn(args), args.at(-1)]
    if (name === undefined || typeof done !== 'function') return lookup.apply(self, args)
    addressOf(name).then(
      found => setImmediate(() => (wantsAll(args) ? done(null, [found]) : done(null, found.address, found.family))),
      (error: unknown) => setImmediate(() => done(error)),
    )
    return {}
  })
  wrap(dns.promises, 'lookup', (lookup, self, args) => {
    const name = nameIn(args)
    if (name === undefined) return lookup.apply(self, args)
    return addressOf(name).then(found => (wantsAll(args) ? [found] : found))
  })
  wrap(dns.promises, 'resolveTxt', (resolve, self, args) => {
    if (nameIn(args) === undefined) return resolve.apply(self, args)
    return Promise.reject(Object.assign(new Error(`queryTxt ENODATA ${String(args[0])}`), { code: dns.NODATA, syscall: 'queryTxt' }))
  })
  // HTTP clients with a DNS cache, such as `got`, query the name server directly. For an imported host, the name server would return an
  // address outside the mesh.
  const records = async (method: string, name: UpstreamName, [host, options]: unknown[]) => {
    const { address } = await addressOf(name)
    if (method === 'resolve6')
      throw Object.assign(new Error(`queryAaaa ENODATA ${String(host)}`), { code: dns.NODATA, syscall: 'queryAaaa' })
    return [(options as { ttl?: boolean } | undefined)?.ttl ? { address, ttl: 0 } : address]
  }
  for (const method of ['resolve4', 'resolve6']) {
    for (const owner of [dns, dns.Resolver.prototype, dns.promises, dns.promises.Resolver.prototype]) {
      wrap(owner, method, (resolve, self, args) => {
        const [name, done] = [nameIn(args), args.at(-1)]
        if (name === undefined) return resolve.apply(self, args)
        if (typeof done !== 'function') return records(method, name, args)
        records(method, name, args).then(
          found => setImmediate(() => done(null, found)),
          (error: unknown) => setImmediate(() => done(error)),
        )
        return {}
      })
    }
  }
  syncBuiltinESMExports()
}

/** Reports every server of the process when it has begun to listen. */
export function hookServers(onListening: (server: Server) => void): void {
  const known = new WeakSet<Server>()
  wrap(Server.prototype, 'listen', (listen, server: Server, args) => {
    if (!known.has(server)) server.prependListener('listening', () => onListening(server))
    known.add(server)
    return listen.apply(server, args)
  })
}
