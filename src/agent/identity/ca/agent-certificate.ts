/**
 * Certificates for the API servers of agents and for their clients, as `consul tls` makes them. Their CA is separate from that of the mesh,
 * and they carry DNS names and addresses. The keys are returned to the caller only.
 */
import { createPrivateKey, randomInt, X509Certificate, type KeyObject } from 'node:crypto'
import { addressBytes } from '../../../lib/net/address-bytes.ts'
import { MeshError } from '../../../lib/errors.ts'
import { isIssuedBy } from '../../../lib/tls/certificate-chain.ts'
import { certificate, extension, keyIdentifiers, type Signer, type Validity, writtenName } from './certificate.ts'
import { bits, boolean, explicit, oid, oids, sequence, tagged } from '../../../lib/tls/der.ts'
import { kindOfKey } from './imported-root.ts'

/** node-forge writes 32-bit integers. */
const maxSerial = 2 ** 31 - 1

export function agentCaCertificate(options: { signer: Signer; validity: Validity; permittedDomains: readonly string[] }): string {
  const { signer, validity, permittedDomains } = options
  const permitted = permittedDomains.map(domain => sequence(tagged(2, Buffer.from(domain, 'latin1'))))
  const extensions = [
    // digitalSignature, keyCertSign, cRLSign.
    extension(oids.keyUsage, true, bits(Buffer.from([0x86]), 1)),
    extension(oids.basicConstraints, true, sequence(boolean(true))),
    ...keyIdentifiers(signer.key, signer),
    ...(permitted.length > 0 ? [extension(oids.nameConstraints, true, sequence(explicit(0, ...permitted)))] : []),
  ]
  return certificate({ serial: newSerial(), subject: signer.commonName, publicKey: signer.key, signer, validity, extensions })
}

/** A CA that signs certificates of agents. */
export interface AgentCa extends Signer {
  certificate: X509Certificate
}

/** Reads a CA that isthmus, Consul or another program created. Throws if the key does not match the certificate, or the CA cannot sign. */
export function readAgentCa(certPem: string, keyPem: string, nowMs = Date.now()): AgentCa {
  const ca = new X509Certificate(certPem)
  const key = createPrivateKey(keyPem)
  if (!ca.checkPrivateKey(key)) throw refused('the key is not that of the certificate')
  if (!ca.ca) throw refused('the certificate is not that of a CA; it needs basicConstraints CA:TRUE, and keyCertSign in its keyUsage')
  if (kindOfKey(key) === undefined) throw refused('the key is neither EC nor RSA of at least 2048 bits; make a CA with such a key')
  if (Date.parse(ca.validTo) <= nowMs) throw refused(`the CA's certificate expired on ${ca.validTo}; create a new CA`)
  return { commonName: '', key, written: writtenName(certPem), certificate: ca }
}

export interface AgentCertificateOptions {
  commonName: string
  dnsNames: readonly string[]
  addresses: readonly string[]
  usages: readonly ('serverAuth' | 'clientAuth')[]
  publicKey: KeyObject
  signer: AgentCa
  validity: Validity
}

/** Issues the certificate of an agent. Throws if the result does not verify against the CA's certificate. */
export function agentCertificate(options: AgentCertificateOptions): string {
  const { commonName, dnsNames, addresses, usages, publicKey, signer, validity } = options
  const names = [...dnsNames.map(name => tagged(2, Buffer.from(name, 'latin1'))), ...addresses.map(each => tagged(7, addressBytes(each)))]
  const extensions = [
    // digitalSignature, keyEncipherment.
    extension(oids.keyUsage, true, bits(Buffer.from([0xa0]), 5)),
    ...(usages.length > 0 ? [extension(oids.extendedKeyUsage, false, sequence(...usages.map(usage => oid(oids[usage]))))] : []),
    extension(oids.basicConstraints, true, sequence()),
    ...keyIdentifiers(publicKey, signer),
    extension(oids.subjectAltName, false, sequence(...names)),
  ]
  const pem = certificate({ serial: newSerial(), subject: commonName, publicKey, signer, validity, extensions })
  const made = new X509Certificate(pem)
  if (!isIssuedBy(made, signer.certificate)) throw refused("the new certificate does not verify against the CA's; create a new CA")
  return pem
}

function refused(problem: string): MeshError {
  return new MeshError('invalid', problem)
}

function newSerial(): number {
  return randomInt(1, maxSerial)
}
