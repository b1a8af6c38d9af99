/** The range of virtual addresses. This file loads no schema, because the hook in child processes includes it. */

export const virtualNetwork = '240.0.0.0/4'

/** True for an IPv4 address in `virtualNetwork`, and false for a host name that begins like one. */
export function isVirtualAddress(host: string): boolean {
  return /^2(?:4\d|5[0-5])(?:\.\d{1,3}){3}$/.test(host)
}
