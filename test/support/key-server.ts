// An issuer of tokens for tests: signing keys, a server for its key set, and the jwt-provider that names it.
import { generateKeyPairSync, sign } from 'node:crypto'
import { createServer, type IncomingMessage, type ServerResponse } from 'node:http'
import { createServer as createHttpsServer, type ServerOptions } from 'node:https'
import type { AddressInfo } from 'node:net'
import type { Test } from 'tap'
import { parseConfigEntry } from '../../src/mesh/config/config-entry.ts'
import { providerResource, type JwtProvider, type JwtProviderResource } from '../../src/mesh/config/jwt-provider.ts'

export interface SigningKey {
  jwk: object
  /** The value of an Authorization header. */
  bearer(claims?: object): string
}

const part = (value: unknown) => Buffer.from(JSON.stringify(value)).toString('base64url')

export function signingKey(kid: string): SigningKey {
  const { publicKey, privateKey } = generateKeyPairSync('ec', { namedCurve: 'P-256' })
  const signed = (data: string) =>
    `${data}.${sign('sha256', Buffer.from(data), { key: privateKey, dsaEncoding: 'ieee-p1363' }).toString('base64url')}`
  // Signatures differ each time. Equal claims get the same token, so that tests reach the cache of verified tokens.
  const tokens = new Map<string, string>()
  return {
    jwk: { ...publicKey.export({ format: 'jwk' }), kid },
    bearer(claims = {}) {
      const data = `${part({ alg: 'ES256', kid })}.${part({ iss: 'me', ...claims })}`
      if (!tokens.has(data)) tokens.set(data, signed(data))
      return `Bearer ${tokens.get(data)}`
    },
  }
}

export const keySet = (...keys: SigningKey[]): string => JSON.stringify({ keys: keys.map(each => each.jwk) })

export function providerEntry(JSONWebKeySet: object): JwtProvider {
  const parsed = parseConfigEntry({ Kind: 'jwt-provider', Name: 'login', Issuer: 'me', JSONWebKeySet })
  if (!parsed.ok) throw new Error(JSON.stringify(parsed))
  return parsed.value as JwtProvider
}

export const providerWith = (JSONWebKeySet: object): JwtProviderResource => providerResource(providerEntry(JSONWebKeySet))

export interface KeyServer {
  uri: string
  /** The body of the next responses, or a function that responds. */
  answer: string | ((response: ServerResponse) => void)
  requests: IncomingMessage[]
}

export async function startKeyServer(t: Test, answer: KeyServer['answer'], tls?: ServerOptions): Promise<KeyServer> {
  const keyServer: KeyServer = { uri: '', answer, requests: [] }
  const server = tls ? createHttpsServer(tls) : createServer()
  server.on('request', (request: IncomingMessage, response: ServerResponse) => {
    keyServer.requests.push(request)
    if (typeof keyServer.answer === 'string') response.end(keyServer.answer)
    else keyServer.answer(response)
  })
  await new Promise<void>(resolve => server.listen(0, '127.0.0.1', resolve))
  t.teardown(() => server.close().closeAllConnections())
  keyServer.uri = `${tls ? 'https' : 'http'}://127.0.0.1:${(server.address() as AddressInfo).port}/keys`
  return keyServer
}
