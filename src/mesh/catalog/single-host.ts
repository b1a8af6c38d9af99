/** The names by which the records of `isthmus up`, `share --app` and `import --listen` are recognized. */

/** The service that makes the calls of all ports of `import --listen`. `share --with PEER` allows it. */
export const hostService = 'host'

/** Tag of the services that `share --app` and `import --listen` have registered. These commands replace no other service. */
export const managedTag = 'isthmus-managed'

export function isManaged(service: { tags: readonly string[] } | undefined): boolean {
  return service?.tags.includes(managedTag) === true
}

/** Key in the node's `Meta` with the accessor of the ACL token of the host's `sidecar --all`. Only `isthmus up` sets it. */
export const sidecarsTokenMeta = 'isthmus-sidecars-token'

/** Key in a mesh gateway's `Config`: the address on which it listens for peers, instead of the WAN address that it advertises. */
export const wanBindKey = 'isthmus_wan_bind_address'

/** Key in an upstream's `Config` that keeps its port open while the peer does not offer the service. */
export const holdPortKey = 'isthmus_hold_port'
