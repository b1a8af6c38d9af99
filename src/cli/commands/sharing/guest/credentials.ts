/**
 * Applies the flags of `guest create` and `guest update` to the credentials of a guest (a partner that runs no mesh, and calls with a
 * client certificate). The agent validates the result.
 */
import { X509Certificate } from 'node:crypto'
import { advised, isthmus } from '../../../../lib/text/advice.ts'
import { shellWord } from '../../../../lib/text/shell-word.ts'
import { decodeText } from '../../../../lib/text/text-file.ts'
import { certificateBlocks } from '../../../../lib/tls/pem.ts'
import { UserError } from '../../../../lib/user-error.ts'
import type { GuestCertificate, GuestView } from '../../../../wire/sharing/guests.ts'
import { readValue, type AgentCall } from '../../../command.ts'
import type { CliContext } from '../../../context.ts'

export interface CredentialFlags {
  caller?: string[]
  ca?: string[]
  remove?: string[]
  removeCaller?: string[]
}

interface Credentials {
  CAs: string[]
  Callers: { Name: string; Certificates: string[]; SubjectAltNames: string[] }[]
}

/** Removals apply first. A removal that matches nothing is an error, so that a typing mistake does not look like a revocation. */
export async function editedCredentials(
  guest: Pick<GuestView, 'CAs' | 'Callers'>,
  { flags, context }: AgentCall<CredentialFlags>,
): Promise<Credentials> {
  const removed = new Set((await Promise.all((flags.remove ?? []).map(each => credentialsIn(each, guest, context)))).flat())
  const kept = (certificates: GuestCertificate[]) => certificates.filter(each => !removed.has(each.Fingerprint)).map(each => each.PEM)
  const unknown = flags.removeCaller?.find(name => !guest.Callers.some(each => each.Name === name))
  if (unknown !== undefined)
    throw new UserError(advised`There is no caller ${unknown}, so nothing was changed; "${isthmus`guest read`}" lists them`)
  const Callers = guest.Callers.filter(each => !flags.removeCaller?.includes(each.Name)).map(each => ({
    Name: each.Name,
    Certificates: kept(each.Certificates),
    SubjectAltNames: each.SubjectAltNames.filter(name => !removed.has(name)),
  }))
  for (const text of flags.caller ?? []) {
    const [, Name, value] = /^([^=]+)=(.+)$/s.exec(text) ?? []
    if (Name === undefined || value === undefined)
      throw new UserError('Write --caller as NAME=@FILE, or with --ca as NAME=DNS-NAME or NAME=URI')
    if (!Callers.some(each => each.Name === Name)) Callers.push({ Name, Certificates: [], SubjectAltNames: [] })
    const caller = Callers.find(each => each.Name === Name)!
    if (value.startsWith('@') || value === '-') caller.Certificates.push(await readPem(value, context))
    else if (/\.(?:pem|crt|cer|der)$/i.test(value) && !value.includes('://'))
      throw new UserError(`To pin that file, write: --caller ${Name}=@${value}`)
    else caller.SubjectAltNames.push(value)
  }
  const added = await Promise.all((flags.ca ?? []).map(each => readPem(each === '-' ? each : each.replace(/^@?/, '@'), context)))
  return {
    CAs: [...kept(guest.CAs), ...added],
    Callers: Callers.filter(each => each.Certificates.length + each.SubjectAltNames.length > 0),
  }
}

/** Returns the fingerprints or the name that a value of `--remove` stands for. */
async function credentialsIn(value: string, guest: Pick<GuestView, 'CAs' | 'Callers'>, context: CliContext): Promise<string[]> {
  const plain = (text: string) => text.replaceAll(/[:\s]/g, '').toLowerCase()
  const pems = value.startsWith('@') ? certificateBlocks(await readPem(value, context)) : []
  const blocks = new Set(pems.map(plain))
  // A client's chain stands for its own certificate only, because other callers may depend on its CAs.
  const isOfClient = pems.some(isLeaf)
  const certificates = [...(isOfClient ? [] : guest.CAs), ...guest.Callers.flatMap(each => each.Certificates)]
  const found = [
    ...certificates.filter(each => plain(each.Fingerprint) === plain(value) || blocks.has(plain(each.PEM))).map(each => each.Fingerprint),
    ...guest.Callers.flatMap(each => each.SubjectAltNames).filter(name => name === value || name === value.toLowerCase()),
  ]
  if (found.length > 0) return found
  const byName =
    isOfClient && guest.CAs.length > 0 ? '. To refuse a certificate from one of its CAs, remove the name in that certificate' : ''
  throw new UserError(
    advised`The guest does not have ${value}, so nothing was changed; "${isthmus`guest read`}" lists what it has${byName}`,
  )
}

function isLeaf(pem: string): boolean {
  try {
    return !new X509Certificate(pem).ca
  } catch {
    return false
  }
}

const mayHoldKey = " with the partner's private key, ask for the certificate of a new key. Otherwise"

/** Also accepts a certificate in DER, as Java's keytool and Windows export it. */
async function readPem(value: string, context: CliContext): Promise<string> {
  const bytes = await readValue(value, context)
  const refusal = (format: string, command: string) =>
    new UserError(
      `${value.slice(1)} is not a certificate in PEM or DER. If it is ${format}, convert it with: ${command} ${shellWord(value.slice(1))} > certificate.pem`,
    )
  if (/^(?:feedfeed|cececece)/.test(bytes.toString('hex', 0, 4)))
    throw refusal(`a Java keystore${mayHoldKey}`, 'keytool -list -rfc -keystore')
  if (bytes[0] !== 0x30 || !(bytes[1]! >= 0x80 && bytes[1]! <= 0x83)) return decodeText(bytes, value)
  try {
    return new X509Certificate(bytes).toString()
  } catch {
    // PKCS #7 begins with an OID, and PKCS #12 with its version.
    if (bytes[bytes[1]! - 0x7e] === 0x06) throw refusal('a PKCS #7 file', 'openssl pkcs7 -print_certs -inform der -in')
    throw refusal(`a PKCS #12 file${mayHoldKey}`, 'openssl pkcs12 -nokeys -in')
  }
}
