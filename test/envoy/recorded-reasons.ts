// Why an Envoy gets something else from an agent than it got from Consul 1.16. Each difference needs a row, and each row a difference.

/** A value is undefined where that side lacks the member. */
export interface Difference {
  /** The number of the set-up, the proxy and the path of the member. */
  at: string
  consul: string | undefined
  ours: string | undefined
}

type Value = string | RegExp | undefined
export type Row = [at: RegExp, consul: Value, ours: Value]

const any = /^/
const lacking = undefined
/** The values in a chain that passes bytes on, with Consul's names for its statistics. */
const passing = /tcp_proxy|\.cluster-one\.external\.dc2\.consul$|^mesh_gateway_local(?:\.default|_peered\.api\.default\.default\.dc2)$/

export const reasons: Record<string, Row[]> = {
  'A shared app on loopback must not take partners for local clients.': [
    [/ cluster\[local_app\]\.upstream_bind_config\.source_address\./, lacking, /^(?:127\.0\.0\.6|0)$/],
  ],
  "An Envoy before 1.33 must not obey a caller's x-envoy-* headers.": [
    [/\.internal_address_config\.cidr_ranges\[0\]\./, lacking, /^(?:0\.0\.0\.0|32)$/],
  ],
  'A loopback port to a peer refuses foreign web pages.': [
    [/-sidecar listener\[\w+\?peer=.*\.http_filters$/, 'http.router', 'isthmus.pages,http.router'],
    [/-sidecar listener\[\w+\?peer=.*\.http_filters\[isthmus\.pages\]/, lacking, any],
  ],
  'A caller of a peer that no intention names is denied, also where the default allows.': [
    [/^01 (?:api|db)-sidecar .*\.decision\[(?:dc2\/gateway for )?dc1\/web/, 'allow', 'deny'],
    [/^0[123] (?:api|db)-sidecar .*\.decision\[(?:dc2\/gateway for )?dc1\/job/, 'allow', 'deny'],
  ],
  "A caller of a peer is judged by its own certificate, too. Consul asks only the gateway's header, and otherwise applies the default.": [
    [/^02 api-sidecar .*\.decision\[dc1\/web /, 'allow', 'deny'],
    [/^(?:0[567]|1[012]) api-sidecar .*\.decision\[dc1\/web /, 'deny', 'allow'],
  ],
  'A gateway passes the TLS of an HTTP export through, unless it has a router or splitter or isthmus_terminate_http is set, as from 02 on.':
    [
      [/^01 mgw-dc2 .*filter_chains\[api\.[^\]]*\]\.filters$/, 'network.http_connection_manager', 'network.tcp_proxy'],
      [/^01 mgw-dc2 .*filter_chains\[api\.[^\]]*\]\.(?:filters\[network\.http_|transport_socket|decision)/, any, lacking],
      [/^01 mgw-dc2 .*filter_chains\[api\.[^\]]*\]\.filters\[network\.tcp_proxy/, lacking, passing],
      [/^01 mgw-dc2 cluster\[exported~api\./, any, lacking],
      [/^01 mgw-dc2 cluster\[api\.default\.default\.cluster-one\./, lacking, any],
    ],
  'A gateway has a filter chain for each name that it serves and closes other connections. It serves no internal names.': [
    [/ mgw-dc. listener\[[^\]]*\]\.filter_chains\[\]/, any, lacking],
    [/ mgw-dc. listener\[[^\]]*\]\.default_filter_chain$/, lacking, '{}'],
    [/ mgw-dc. cluster\[\w+\.default\.dc.\.internal\./, any, lacking],
    [/^04 mgw-dc1 listener\[[^\]]*\]\.filter_chains\[(?:api|db)\.default\.default\.cluster-one\./, lacking, passing],
  ],
  'A gateway passes calls on to a peer only if an upstream of its cluster has the mode local.': [
    [/^0[13] mgw-dc1 cluster\[(?:api|db)\.default\.default\.cluster-one\./, any, lacking],
  ],
  'A gateway that ends TLS takes only callers of the peer that the server name is for, and names them by their certificate and URI alone.':
    [
      [/ mgw-dc2 .*\.decision\[dc2\//, 'allow', 'deny'],
      [/ mgw-dc2 listener.*\.validation_context\.custom_validator_config\./, any, lacking],
      [
        / mgw-dc2 listener.*\.validation_context\.(?:trusted_ca|match_typed_subject_alt_names)/,
        lacking,
        /^(?:URI|spiffe:\/\/dc1\.consul\/?)$/,
      ],
      [/ mgw-dc2 .*\.http_filters$/, 'http.router', 'http.rbac,http.router'],
      [/ mgw-dc2 .*\.http_filters\[http\.rbac\]/, lacking, any],
      [/ mgw-dc2 .*\.set_current_client_cert_details\.(?:subject|dns|chain)$/, 'true', lacking],
    ],
  'A gateway that ends TLS offers the protocols of the service by ALPN, as a sidecar does.': [
    [/^(?:0[2356]|13) mgw-dc2 .*\[api\..*\.alpn_protocols$/, lacking, 'http/1.1'],
    [/^(?:07 mgw-dc2 .*\[api|13 mgw-dc2 .*\[apih2)\..*\.alpn_protocols$/, lacking, 'h2,http/1.1'],
  ],
  'A caller of an exposed path cannot name another path in a header.': [
    [/^09 tp-sidecar listener\[exposed_path_.*\.request_headers_to_remove$/, lacking, /^x-original-url,/],
  ],
  'A failover target keeps all calls while it has one healthy endpoint.': [[/\.policy\.overprovisioning_factor$/, lacking, '1000000']],
  'A gateway dials no unhealthy gateway of a peer, even if most are unhealthy.': [
    [/ mgw-dc1 cluster.*\.healthy_panic_threshold$/, lacking, '{}'],
  ],
  'The errors of an app eject a gateway of its cluster only where a PassiveHealthCheck asks for it.': [
    [/ (?:web|tp)-sidecar cluster\[\w+\.default\.cluster-two\..*\.outlier_detection\.max_ejection_percent$/, '100', lacking],
    [/^08 web-sidecar cluster\[failover-target~1~v1\.fo\..*\.outlier_detection$/, '{}', lacking],
  ],
  'A failed connect is retried, because an instance whose app is down may refuse connections.': [
    [/\.max_connect_attempts$/, lacking, '5'],
    [
      /\.retry_policy\.(?:retry_on|num_retries|retry_back_off\.base_interval)$/,
      lacking,
      /^(?:connect-failure,refused-stream,retriable-headers|2|0\.001s)$/,
    ],
    [/\.retry_policy\.retry_on$/, any, /connect-failure.*,refused-stream,retriable-headers$/],
    [/\.retry_policy\.retriable_headers|\.local_reply_config/, lacking, any],
    [/\.virtual_hosts\[[^\]]*\]\.(?:request_headers_to_add|response_headers_to_remove)/, lacking, any],
    [/\.retry_policy\.(?:retry_host_predicate|host_selection_retry_max_attempts)/, lacking, any],
  ],
  'The default timeout limits only the wait for a response to begin.': [
    [/\.route\.timeout$/, lacking, '0s'],
    [/\.retry_policy\.per_try_timeout$/, lacking, '15s'],
  ],
  'An Envoy offers TLS 1.3 as a client, too.': [[/ cluster.*\.tls_maximum_protocol_version$/, lacking, 'TLSv1_3']],
  'A sidecar verifies callers by their trust domain even if its service is not exported. It trusts the same roots.': [
    [/ (?:web|tp)-sidecar listener.*\.validation_context\.trusted_ca\./, 'spiffe://dc1.consul', lacking],
    [/ (?:web|tp)-sidecar listener.*\.custom_validator_config\.(?:name|@type|trust_domains\[dc1\.consul\])/, lacking, any],
  ],
  'The x-isthmus-partner that a caller sends is removed.': [[/\.request_headers_to_remove/, lacking, /isthmus.partner/]],
  'At a service that is not exported, the x-forwarded-client-cert that a caller sends is replaced.': [
    [/^09 tp-sidecar .*\.forward_client_cert_details$/, 'APPEND_FORWARD', 'SANITIZE_SET'],
  ],
  'A JWT is read as by a sidecar of isthmus: ClockSkewSeconds applies, a list matches by any member, and without Locations the app gets the token.':
    [
      [/^10 .*\.okta\.clock_skew_seconds$/, lacking, '30'],
      [/^10 .*\.decision\[dc2\/gateway for dc1\/web .*"\/admin".*\["admin"\]/, 'deny', 'allow'],
      [/^10 .*\.okta\.forward$/, lacking, 'true'],
      [/^10 .*\.okta\.header_in_metadata$/, lacking, 'jwt_header_okta'],
    ],
  'An exposed path has a cluster of its own even at the port of the app, so that it has its own protocol and limit.': [
    [/^09 tp-sidecar listener\[exposed_path_metrics:.*\.route\.cluster$/, 'local_app', 'exposed_cluster_22115'],
    [/^09 tp-sidecar cluster\[exposed_cluster_22115\]/, lacking, any],
  ],
  'A route table is accepted even if one of its clusters is missing, so that the other routes still change.': [
    [/\.route_config\.validate_clusters$/, 'true', lacking],
  ],
  'These change no call: the name of a virtual host, and the connect timeout of a cluster that consists of others.': [
    [/ \S+-sidecar .*\.virtual_hosts\[0\]\.name$/, any, /^(?:\?inbound|\?exposed:\d+|api\w*\?peer=cluster-two)$/],
    [/^08 web-sidecar cluster\[v[12]\.fo\.[^\]]*\]\.connect_timeout$/, '3s', lacking],
  ],
  'Lua reads the paths with escapes, dot segments or double slashes for the intentions.': [
    [/\[http\.lua\]|typed_per_filter_config\.envoy\.filters\.http\.lua\./, lacking, any],
    [/^(?!10).*\.http_filters$/, 'http.rbac,http.header_to_metadata,http.router', 'http.lua,http.rbac,http.router'],
    [
      /^10 .*\.http_filters$/,
      'http.jwt_authn,http.rbac,http.header_to_metadata,http.router',
      'http.jwt_authn,http.lua,http.rbac,http.router',
    ],
  ],
  'No filter copies the caller into the metadata "consul": that serves EnvoyExtensions, which have no effect.': [
    [/\[http\.header_to_metadata\]/, any, lacking],
  ],
  'Capture chooses its chain by a matcher, refuses direct connections, and also listens for IPv6 and shared hosts; test/transparent runs it.':
    [
      [/^09 tp-sidecar listener\[outbound_listener:(?!127\.0\.0\.1:)/, lacking, any],
      [/^09 tp-sidecar listener\[outbound_listener:127\.0\.0\.1:.*\.(?:filter_chain_match\.|default_filter_chain)/, any, lacking],
      [
        /^09 tp-sidecar listener\[outbound_listener:127\.0\.0\.1:\d+\]\.(?:filter_chain_matcher|freebind|\w*listener_filters_timeout|filter_chains\[(?:upstream\.original-|[^\]]*\]\.name$))/,
        lacking,
        any,
      ],
    ],
  'A transparent Envoy gets the names with a virtual address: also its own and those of routing entries, but none that this set-up lacks in dc1.':
    [
      [/^09 tp-sidecar .*[[.](?:fo|other|redir|rt|sp|tp)\.default\.(?:default\.dc1\]|dc1\.internal\.)/, lacking, any],
      [/^09 tp-sidecar .*[[.](?:api|apih2|db|s)\.default\.(?:default\.dc1\]|dc1\.internal\.)/, any, lacking],
    ],
  'The original port is always read, so that a change of MutualTLSMode drains no mTLS connection.': [
    [/^09 tp-sidecar listener\[public_listener:.*\.listener_filters/, lacking, /original_dst/],
  ],
  'A TCP service checks a listener of its own Envoy, whose failure closes the connections after a revocation.': [
    [/ listener\[isthmus_revocations\]/, lacking, any],
    [/ cluster\[.*\.(?:health_check|transport_socket_matches|close_connections_on_host_health|ignore_health_on_host)/, lacking, any],
  ],
  'A TCP service refuses the handshake of a denied caller, which could otherwise read what the app sends first.': [
    [/-sidecar listener\[public_listener.*\.match_typed_subject_alt_names/, lacking, any],
  ],
  'All calls of a burst may retry a failed connect.': [[/\.circuit_breakers\.thresholds\[0\]\.max_retries$/, lacking, '1024']],
  'The exposed check has other ports here than in the recording; exposed-checks.test.ts runs one.': [
    [/^09 tp-sidecar listener\[exposed_path_health:/, any, lacking],
    [/^09 tp-sidecar (?:listener\[exposed_path_health:127\.0\.0\.1:21500|cluster\[exposed_cluster_\d+_http)\]/, lacking, any],
  ],
}

export function explains([at, consul, ours]: Row, difference: Difference): boolean {
  const is = (wanted: Value, value: string | undefined) =>
    wanted instanceof RegExp ? value !== undefined && wanted.test(value) : wanted === value
  return at.test(difference.at) && is(consul, difference.consul) && is(ours, difference.ours)
}
