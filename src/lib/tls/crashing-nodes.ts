/**
 * The versions of Node that crash when they describe a certificate whose key is on a curve without a NIST name, such as brainpool or
 * secp256k1. `scripts/release` refuses to bundle them.
 */

export const nodeToInstall = 'Node 26.15.1 or later'

export function crashesOnCurves(version: string): boolean {
  return version.startsWith('v26.') && version.localeCompare('v26.15.1', 'en', { numeric: true }) < 0
}
