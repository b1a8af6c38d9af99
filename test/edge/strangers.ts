// An API gateway with a plain and a TLS listener for each service, and the ways in which a client without a certificate reaches them.
import { connect, type Socket } from 'node:net'
import { connect as connectTls, createSecureContext } from 'node:tls'
import { freePorts } from '../support/free-ports.ts'
import { Mint } from '../support/mint.ts'

export const schemes = ['http', 'https'] as const
export type Scheme = (typeof schemes)[number]

export interface Entrance {
  port: number
  dial: (alpn?: 'h2' | 'http/1.1') => Socket
}

/** Writes the entries of the gateway `edge`. Returns the entrances of a service. */
export async function writeListeners(write: (entry: object) => Promise<unknown>, services: string[]) {
  const mint = new Mint()
  const { certPath, keyPath } = await mint.leaf(await mint.root('outside'), { san: 'DNS:api' })
  const ports = await freePorts(2 * services.length)
  const portOf = (service: string, scheme: Scheme) => ports[2 * services.indexOf(service) + schemes.indexOf(scheme)]!
  const certificate = { Kind: 'file-system-certificate', Name: 'site' }
  await write({ ...certificate, Certificate: certPath, PrivateKey: keyPath })
  const Listeners = services.flatMap(service =>
    schemes.map(scheme => ({
      Name: `${service}-${scheme}`,
      Port: portOf(service, scheme),
      Protocol: 'http',
      ...(scheme === 'https' && { TLS: { Certificates: [certificate] } }),
    })),
  )
  await write({ Kind: 'api-gateway', Name: 'edge', Listeners })
  for (const Name of services) {
    const Parents = schemes.map(scheme => ({ Name: 'edge', SectionName: `${Name}-${scheme}` }))
    await write({ Kind: 'http-route', Name, Parents, Rules: [{ Services: [{ Name }] }] })
  }
  const secureContext = createSecureContext()
  return (service: string, scheme: Scheme): Entrance => {
    const to = { port: portOf(service, scheme), host: '127.0.0.1' }
    const secure = (alpn: string) => connectTls({ ...to, secureContext, ALPNProtocols: [alpn], rejectUnauthorized: false })
    return { port: to.port, dial: (alpn = 'http/1.1') => (scheme === 'http' ? connect(to) : secure(alpn)).setNoDelay() }
  }
}
