/**
 * Rewrites an intermediate CA certificate so that it names itself as its issuer. Envoy's SPIFFE validator, which Consul uses for callers
 * from peers, ends a chain only at such a certificate. This trusts nothing more: the name, key, dates and constraints stay, and no verifier
 * checks the signature of a trust anchor.
 */
import { decode, encode, explicit, kindOf, membersOf, oidOf, oids, pem, sequence } from './der.ts'
import { certificateBlocks } from './pem.ts'

/** A root certificate is returned unchanged, and so is text that is not exactly one X.509 v3 certificate. */
export function selfIssued(anchor: string): string {
  const blocks = certificateBlocks(anchor)
  const der = blocks.length === 1 ? decode(Buffer.from(blocks[0]!.split('-----')[2]!, 'base64')) : undefined
  const [body, ...signature] = membersOf(der, 'sequence') ?? []
  const [version, serial, algorithm, issuer, validity, subject, ...rest] = membersOf(body, 'sequence') ?? []
  if (kindOf(version) !== '[0]' || !subject || encode(issuer!).equals(encode(subject))) return anchor
  const withoutAuthority = rest.map(field => {
    const extensions = membersOf(membersOf(field, '[3]')?.[0], 'sequence')
    const kept = extensions?.filter(each => oidOf(membersOf(each, 'sequence')?.[0]) !== oids.authorityKeyIdentifier)
    return kept ? explicit(3, sequence(...kept)) : field
  })
  return pem(
    'CERTIFICATE',
    encode(sequence(sequence(version!, serial!, algorithm!, subject, validity!, subject, ...withoutAuthority), ...signature)),
  )
}
