/** Names of admin partitions. They are labels of DNS names, server names and identities. */

/** Every cluster has it, and its servers are in it. */
export const defaultPartition = 'default'

/** The partition that a text names; `own` if it is empty. */
export function partitionOf(given: string | undefined, own = defaultPartition): string {
  return given ? given.toLowerCase() : own
}

/** The partition that a text names, unless that is `own`. */
export function otherPartition(given: string | undefined, own: string): string | undefined {
  const partition = partitionOf(given, own)
  return partition === own ? undefined : partition
}

/** Why a text cannot be the name of a partition; undefined if it can. */
export function partitionNameProblem(name: string): string | undefined {
  if (/^[a-z](?:[a-z0-9-]{0,61}[a-z0-9])?$/.test(name)) return undefined
  return `${JSON.stringify(name.slice(0, 80))} is not a partition name; use up to 63 lower-case letters, digits and dashes, with a letter first and no dash last`
}

/** Files that were written for Consul Enterprise name the namespace `default`, which is the only one. */
export function isDefaultNamespace(key: string, value: unknown): boolean {
  return key.toLowerCase() === 'namespace' && value === 'default'
}
