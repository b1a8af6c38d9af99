/** Finds the certificates in PEM text, without parsing them. */

/** Each from its BEGIN line to its END line. Other text, such as a key, is skipped. */
export function certificateBlocks(text: string): string[] {
  return text.match(/-----BEGIN CERTIFICATE-----[^-]+-----END CERTIFICATE-----/g) ?? []
}
