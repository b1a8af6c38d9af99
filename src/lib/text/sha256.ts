/** A pure hash function for the code that may not import Node's modules. */
import { hash } from 'node:crypto'

/** Returns the SHA-256 digest of a text in hexadecimal. */
export function sha256(text: string): string {
  return hash('sha256', text)
}
