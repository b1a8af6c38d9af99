/** An HTTP proxy that serves CONNECT and records its requests. */
import { once } from 'node:events'
import { createServer } from 'node:http'
import { connect, type AddressInfo, type Socket } from 'node:net'

export interface ConnectProxy {
  port: number
  requests: { authority: string; credentials: string }[]
  /** Where a tunnel leads, or the raw response. */
  route: (request: ConnectProxy['requests'][number]) => { host: string; port: number } | string
  close(): void
}

export async function startConnectProxy(route: ConnectProxy['route'], address = '127.0.0.1'): Promise<ConnectProxy> {
  const clients: Socket[] = []
  const server = createServer().on('connect', ({ url, headers }, client: Socket) => {
    clients.push(client.on('error', () => {}))
    const credentials = Buffer.from(headers['proxy-authorization']?.replace(/^Basic /, '') ?? '', 'base64').toString()
    const request = { authority: url!, credentials }
    proxy.requests.push(request)
    const target = proxy.route(request)
    if (typeof target === 'string') return void client.write(target)
    const upstream = connect({ ...target, allowHalfOpen: true }, () => {
      client.write('HTTP/1.0 200 Connection established\r\n\r\n')
      client.pipe(upstream).pipe(client)
    })
    upstream.on('error', () => client.destroy())
    client.on('close', () => upstream.destroy())
  })
  await once(server.listen(0, address), 'listening')
  const proxy: ConnectProxy = {
    port: (server.address() as AddressInfo).port,
    requests: [],
    route,
    close() {
      server.close()
      for (const each of clients) each.destroy()
    },
  }
  return proxy
}
