/** Peering tokens, join tokens and JWTs, raw and in base64: only a MeshError is thrown, and accepted tokens survive a round trip. */
import assert from 'node:assert/strict'
import { parseToken } from '../../../src/mesh/authorization/jwt.ts'
import { decodeToken, encodeToken, isCutShort } from '../../../src/mesh/peering/peering-token.ts'
import { decodeJoinToken, encodeJoinToken } from '../../../src/wire/cluster/join-token.ts'
import { Mint } from '../../support/mint.ts'
import { unlessRejected } from '../input.ts'

export const covers = ['mesh/peering/peering-token.ts', 'wire/cluster/join-token.ts']

export async function seeds(): Promise<Buffer[]> {
  const id = '11111111-2222-3333-4444-555555555555'
  const [trustDomain, addresses] = [`${id}.consul`, ['192.0.2.1:8300', '[2001:db8::1]:8300']]
  const mint = new Mint()
  const roots = [(await mint.root(trustDomain)).certPem]
  const peering = {
    manualServerAddresses: [],
    serverAddresses: addresses,
    serverName: `server.dc1.peering.${trustDomain}`,
    peerId: id,
    establishmentSecret: id,
    remote: { partition: 'default', datacenter: 'dc1', locality: { region: 'eu', zone: 'a' } },
  }
  return [
    encodeToken({ ...peering, ca: roots }),
    encodeToken({ ...peering, ca: [] }),
    encodeJoinToken({ secret: '0123456789ab.abcdefghijklmnopqrstuvwxyz012345', addresses, datacenter: 'dc1', trustDomain, roots }),
    btoa('{"alg":"ES256","kid":"a","iss":"b","aud":["c"],"exp":1}'),
  ].map(token => Buffer.from(token, 'base64'))
}

function accepts(text: string): boolean {
  isCutShort(text)
  const peering = decodeToken(text)
  if (peering.ok) assert.deepEqual(decodeToken(encodeToken(peering.token)), peering)
  const join = unlessRejected(() => decodeJoinToken(text))
  if (join) assert.deepEqual(decodeJoinToken(encodeJoinToken(join)), join)
  return peering.ok || join !== undefined
}

export function fuzz(input: Buffer): boolean {
  const part = input.toString('base64url')
  parseToken(`${part}.${part}.AAAA`)
  return accepts(input.toString()) || accepts(input.toString('base64'))
}
