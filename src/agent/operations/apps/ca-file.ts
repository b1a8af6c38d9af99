/** Reads the file of `--app-ca`. Only its certificates are returned, because it may also hold a private key. */
import { decodeText } from '../../../lib/text/text-file.ts'
import { certificateBlocks } from '../../../lib/tls/pem.ts'
import { UserError } from '../../../lib/user-error.ts'
import { maxCaBytes } from '../../../wire/sharing/apps.ts'

export function certificatesOfFile(name: string, bytes: Buffer): string {
  const isDer = bytes[0] === 0x30 && bytes[1]! > 0x80
  const pem = isDer ? '' : certificateBlocks(decodeText(bytes, name)).join('\n')
  if (!pem) throw new UserError(`${name} has no certificate in PEM. To convert one in DER: openssl x509 -inform der -in FILE`)
  if (pem.length > maxCaBytes)
    throw new UserError(`${name} has more than ${maxCaBytes / 1024} KiB of certificates. Give only the CA of the app.`)
  return pem
}
