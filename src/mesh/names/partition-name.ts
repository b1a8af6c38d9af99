/** Names of admin partitions. They are labels of DNS names, server names and identities. */

/** The partition that every cluster has. The servers belong to it. */
export const defaultPartition = 'default'

/** Returns the given partition name in lower case, or `own` if none is given. */
export function partitionOf(given: string | undefined, own = defaultPartition): string {
  return given ? given.toLowerCase() : own
}

/** Returns the given partition name in lower case, or undefined if it is empty or equals `own`. */
export function otherPartition(given: string | undefined, own: string): string | undefined {
  const partition = partitionOf(given, own)
  return partition === own ? undefined : partition
}

/** Returns the reason why `name` is not a valid partition name, or undefined if it is valid. */
export function partitionNameProblem(name: string): string | undefined {
  if (/^[a-z](?:[a-z0-9-]{0,61}[a-z0-9])?$/.test(name)) return undefined
  return `${JSON.stringify(name.slice(0, 80))} is not a partition name; use up to 63 lower-case letters, digits and dashes, with a letter first and no dash last`
}

/** Follows Consul's own words in each refusal of a namespace, because those words suggest an edition that has namespaces. */
export const noNamespaces = '; isthmus has no namespaces: leave the namespace out, or use an admin partition'

/** Files that were written for Consul Enterprise name the namespace `default`, which is the only one. */
export function isDefaultNamespace(key: string, value: unknown): boolean {
  return key.toLowerCase() === 'namespace' && value === 'default'
}
