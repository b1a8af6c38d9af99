/** Finds and joins the certificates of PEM text, without parsing them. */

/** Returns each certificate from its BEGIN line to its END line. Other text, such as a key, is skipped. */
export function certificateBlocks(text: string): string[] {
  return text.match(/-----BEGIN CERTIFICATE-----[^-]+-----END CERTIFICATE-----/g) ?? []
}

export function joinedPems(pems: readonly string[]): string {
  return pems.map(pem => `${pem.trim()}\n`).join('')
}
