/**
 * Fast conversion between bytes and latin1 text. Calls Node's internal methods, because `toString` and `write` cost more than the
 * conversion, and these run for every head.
 */

interface Latin1 {
  latin1Slice(from: number, to: number): string
  latin1Write(text: string, at: number, length: number): number
}

export function readLatin1(bytes: Buffer, from: number, to: number): string {
  return (bytes as Buffer & Latin1).latin1Slice(from, to)
}

/** Writes `text` at offset `at`. The caller must ensure that it fits. */
export function writeLatin1(into: Buffer, text: string, at: number): void {
  ;(into as Buffer & Latin1).latin1Write(text, at, text.length)
}
