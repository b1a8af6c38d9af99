/** DER in certificate signing requests: only a MeshError is thrown. Inputs are also signed as its key or attributes, to get past the signature check. */
import assert from 'node:assert/strict'
import { generateKeyPairSync, sign } from 'node:crypto'
import { readSigningRequest } from '../../../src/agent/identity/ca/csr.ts'
import { bits, decode, encode, kindOf, membersOf, pem, sequence } from '../../../src/lib/tls/der.ts'
import { createCsr } from '../../../src/lib/tls/signing-request.ts'
import { infinityKey } from '../../support/infinity-key.ts'
import { unlessRejected } from '../input.ts'

export const covers = ['lib/tls/der.ts', 'agent/identity/ca/csr.ts']

const { privateKey } = generateKeyPairSync('ec', { namedCurve: 'P-256' })
const valid = Buffer.from(createCsr(privateKey, 'spiffe://example.consul/ns/default/dc/dc1/svc/api').split('-----')[2]!, 'base64')
const [body, algorithm] = membersOf(decode(valid), 'sequence')!
const fields = membersOf(body, 'sequence')!

export const seeds = () => [valid, encode(fields[2]!), encode(fields[3]!), infinityKey]

export function fuzz(input: Buffer): boolean {
  const node = decode(input)
  if (!node) return false
  const info = sequence(...fields.with(kindOf(node) === '[0]' ? 3 : 2, node))
  const csr =
    membersOf(node, 'sequence')?.length === 3 ? input : encode(sequence(info, algorithm!, bits(sign('sha256', encode(info), privateKey))))
  const request = unlessRejected(() => readSigningRequest(pem('CERTIFICATE REQUEST', csr)))
  if (request) assert.ok(csr.includes(request.uri))
  return request !== undefined
}
