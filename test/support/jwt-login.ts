// A jwt-provider with a key that is generated at run time, and the header that carries one of its tokens.
import { createHmac, randomBytes } from 'node:crypto'

const key = randomBytes(32)
const encoded = (value: object, encoding: BufferEncoding) => Buffer.from(JSON.stringify(value)).toString(encoding)
const signed = `${encoded({ alg: 'HS256' }, 'base64url')}.${encoded({ iss: 'login' }, 'base64url')}`

export const loginProvider = {
  Kind: 'jwt-provider',
  Name: 'login',
  Meta: { 'isthmus-any-audience': 'true' },
  Issuer: 'login',
  JSONWebKeySet: { Local: { JWKS: encoded({ keys: [{ kty: 'oct', k: key.toString('base64url') }] }, 'base64') } },
}
export const requiresLogin = { Providers: [{ Name: 'login' }] }
export const loggedIn = { authorization: `Bearer ${signed}.${createHmac('sha256', key).update(signed).digest('base64url')}` }
