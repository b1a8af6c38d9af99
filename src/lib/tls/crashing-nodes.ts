/**
 * The versions of Node that crash when they describe a certificate whose key is on a curve without a NIST name, such as brainpool or
 * secp256k1. `scripts/release` refuses to bundle them.
 */

export const nodeToInstall = 'Node 24.22.3 or a later 24'

/** No release of Node 25 or 26 is known to have the fix. Narrow this range once one has it. */
export function crashesOnCurves(version: string): boolean {
  const [major = 0, minor = 0, patch = 0] = version.replace(/^v/, '').split('.').map(Number)
  return major === 24 ? minor < 22 || (minor === 22 && patch < 3) : major >= 23
}
