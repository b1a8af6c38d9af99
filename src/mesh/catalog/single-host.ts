/** The names by which the records of `isthmus up`, `share --app` and `import --listen` are recognized. */

/** The service that makes the calls of all ports of `import --listen`. `share --with PEER` allows it. */
export const hostService = 'host'

/** The range of `import --listen auto`. It lies below the ports of sidecars, and below the ephemeral ports of common systems. */
export const autoPorts = { first: 12_000, last: 17_999 }

/** Tag of the services that `share --app` and `import --listen` have registered. These commands replace no other service. */
export const managedTag = 'isthmus-managed'

export function isManaged(service: { tags: readonly string[] } | undefined): boolean {
  return service?.tags.includes(managedTag) === true
}

/** Key in the node's `Meta` with the accessor of the ACL token of the host's `sidecar --all`. Only `isthmus up` sets it. */
export const sidecarsTokenMeta = 'isthmus-sidecars-token'

/** Key in the node's `Meta` that makes the agent follow the file of `isthmus up --apply`. */
export const followsFileMeta = 'isthmus-follows-file'

/** Key in the node's `Meta` with the address at which `isthmus up --dns` answers queries. It gives the service `host` its names. */
export const dnsAddressMeta = 'isthmus-dns'

/** Key in the node's `Meta` that is set if `up --dns` has root, so that programs can call those names. */
export const hostWideMeta = 'isthmus-host-wide-names'

/** Key in the node's `Meta` that is set if the host has the webhook of `isthmus up --notify`. */
export const notifiesMeta = 'isthmus-notifies'

/** Key in the node's `Meta` with the value of `isthmus up --max-connections`. The host's sidecars apply it without a restart. */
export const maxConnectionsMeta = 'isthmus-max-connections'

export function isHostOfUp(nodeMeta: Readonly<Record<string, string>> | null | undefined): boolean {
  return nodeMeta?.[sidecarsTokenMeta] !== undefined
}

/** Keys in a mesh gateway's `Config`: where it listens for peers, instead of the WAN address and port that it advertises. */
export const wanBindKey = 'isthmus_wan_bind_address'
export const wanBindPortKey = 'isthmus_wan_bind_port'

/** Key in an upstream's `Config` that keeps its port open while the peer does not offer the service. */
export const holdPortKey = 'isthmus_hold_port'

/** Key in an upstream's `Config` that opens its port on both 127.0.0.1 and ::1, so that `localhost` cannot lead to another program. */
export const bothLoopbacksKey = 'isthmus_both_loopbacks'

/** Key in an upstream's `Config`. If present, the port refuses foreign web pages, except those of the listed origins. */
export const allowedOriginsKey = 'isthmus_allowed_origins'

/** Keys in a sidecar's `Config` with the URL of its app, and with the CAs, pins and server name of an `https://` app. */
export const appUrlKey = 'isthmus_app_url'
export const appCaKey = 'isthmus_app_ca'
export const appServerNameKey = 'isthmus_app_server_name'

/** The name of the critical check with which the gateway of `isthmus up` stays registered after a clean stop. */
export const stoppedCheckName = 'Gateway stopped'

/** The name of the health check that `share --app` registers. */
export const managedCheckName = 'App listening'
