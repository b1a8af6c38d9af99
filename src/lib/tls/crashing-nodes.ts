/**
 * The versions of Node that crash when they describe a certificate whose key is on a curve without a NIST name, such as brainpool or
 * secp256k1. `scripts/release` refuses to bundle them.
 */

export const nodeToInstall = 'Node 26.15.1 or later'

export function crashesOnCurves(version: string): boolean {
  // Every process calls this at its start, and `localeCompare` would take 9 ms to load its collation.
  const [major, minor, patch] = version.slice(1).split('.').map(Number)
  return major === 26 && (minor! < 15 || (minor === 15 && patch === 0))
}
