# For each alert a case in which it fires; for most also a similar one in which it must not.
rule_files: [alerts.yml]
# Samples are a minute apart, as by default. As in a real server, evaluations do not coincide with them.
evaluation_interval: 59s

tests:
  - name: Problem, not one with its own alert
    interval: 1m
    input_series:
      - { series: 'isthmus_problems{kind="peer-copied", severity="critical", peer="acme"}', values: 1+0x40 }
      - { series: 'isthmus_problems{kind="peer-silent", severity="critical", peer="west"}', values: 1+0x40 }
    alert_rule_test:
      - alertname: IsthmusProblem
        eval_time: 8m
        exp_alerts:
          - exp_labels: { severity: critical, kind: peer-copied, peer: acme }
            exp_annotations:
              summary: peer-copied with acme.
              description: isthmus status --problems has the cause and its repair.

  - name: CacheStale, not a current one
    interval: 1m
    input_series:
      - { series: 'isthmus_proxy_cache_stale{instance="h1"}', values: 1+0x40 }
      - { series: 'isthmus_proxy_cache_stale{instance="h2"}', values: 0+0x40 }
    alert_rule_test:
      - alertname: IsthmusCacheStale
        eval_time: 8m
        exp_alerts:
          - exp_labels: { severity: critical, instance: h1 }
            exp_annotations:
              summary: A proxy at h1 cannot update its cache, so a restart may undo revocations.
              description: isthmus status --problems has the cause and its repair.

  - name: ProxySilent, one of two
    interval: 1m
    input_series:
      - { series: 'isthmus_host_proxy_scraped{instance="h1", proxy="a"}', values: 1+0x40 }
      - { series: 'isthmus_host_proxy_scraped{instance="h1", proxy="b"}', values: 0+0x40 }
    alert_rule_test:
      - alertname: IsthmusProxySilent
        eval_time: 8m
        exp_alerts:
          - exp_labels: { severity: critical, instance: h1 }
            exp_annotations:
              summary: A proxy at h1 does not answer its agent.
              description: isthmus status --problems has the cause and its repair.

  - name: GatewayDown, only a cluster without any gateway
    interval: 1m
    input_series:
      - { series: 'isthmus_problems{kind="gateway-down", severity="critical", datacenter="east"}', values: 1+0x40 }
      - { series: 'isthmus_problems{kind="gateway-down", severity="warning", datacenter="west"}', values: 1+0x40 }
    alert_rule_test:
      - alertname: IsthmusGatewayDown
        eval_time: 8m
        exp_alerts:
          - exp_labels: { severity: critical, datacenter: east }
            exp_annotations:
              summary: No mesh gateway of east is up.
              description: isthmus status says how to start one.

  - name: PeerGatewayDown, not the own one
    interval: 1m
    input_series:
      - { series: 'isthmus_problems{kind="gateway-down", severity="critical", peer="west"}', values: 1+0x40 }
      - { series: 'isthmus_problems{kind="gateway-down", severity="critical", service="gateway"}', values: 1+0x40 }
    alert_rule_test:
      - alertname: IsthmusPeerGatewayDown
        eval_time: 8m
        exp_alerts:
          - exp_labels: { severity: critical, peer: west }
            exp_annotations:
              summary: Peer west has no healthy mesh gateway.
              description: Tell its operator.

  - name: ReverseSessionsMissing, only where they are needed
    interval: 1m
    input_series:
      - { series: 'isthmus_proxy_reverse_sessions{peer="west"}', values: 0+0x40 }
      - { series: 'isthmus_peering_outgoing_reverse{peer="west"}', values: 1+0x40 }
      - { series: 'isthmus_proxy_reverse_sessions{peer="north"}', values: 0+0x40 }
      - { series: 'isthmus_peering_outgoing_reverse{peer="north"}', values: 0+0x40 }
    alert_rule_test:
      - alertname: IsthmusReverseSessionsMissing
        eval_time: 8m
        exp_alerts:
          - exp_labels: { severity: critical, peer: west }
            exp_annotations:
              summary: Peer west cannot be dialled, and no gateway of it has dialled a gateway here.
              description: Read the logs of the gateways on both sides.

  - name: ProxiesDown, one of several gateways
    interval: 1m
    input_series:
      - { series: 'isthmus_mesh_gateways{datacenter="east", state="down"}', values: 1+0x40 }
    alert_rule_test:
      - alertname: IsthmusProxiesDown
        eval_time: 8m
        exp_alerts:
          - exp_labels: { severity: warning, datacenter: east }
            exp_annotations:
              summary: Sidecars or gateways of east are down.
              description: isthmus top names them.

  - name: CertificateExpired, not a gateway without a certificate
    interval: 1m
    input_series:
      - { series: 'isthmus_proxy_leaf_expiry_seconds{service="api"}', values: -5+0x40 }
      - { series: 'isthmus_proxy_leaf_expiry_seconds{service="gateway"}', values: 0+0x40 }
    alert_rule_test:
      - alertname: IsthmusCertificateExpired
        eval_time: 8m
        exp_alerts:
          - exp_labels: { severity: critical, service: api }
            exp_annotations:
              summary: The certificate of a proxy of api has expired.
              description: Read its log; check its agent, its token and the clock of its host.

  - name: CertificateNotRenewed, not a certificate with a short life
    interval: 1m
    input_series:
      - { series: 'isthmus_proxy_leaf_expiry_seconds{service="api"}', values: 259200 20000-10x40 }
      - { series: 'isthmus_proxy_leaf_expiry_seconds{service="web"}', values: 3600-10x40 }
    alert_rule_test:
      - alertname: IsthmusCertificateNotRenewed
        eval_time: 8m
        exp_alerts:
          - exp_labels: { severity: warning, service: api }
            exp_annotations:
              summary: The certificate of a proxy of api is overdue for renewal.
              description: Read its log; check its agent, its token and the clock of its host.

  - name: ClockSkew, in either direction, not a few seconds
    interval: 1m
    input_series:
      - { series: 'isthmus_peering_clock_skew_seconds{peer="west"}', values: -75+0x40 }
      - { series: 'isthmus_peering_clock_skew_seconds{peer="north"}', values: 3+0x40 }
      - { series: 'isthmus_node_clock_skew_seconds{node="app-1"}', values: 90+0x40 }
    alert_rule_test:
      - alertname: IsthmusClockSkew
        eval_time: 8m
        exp_alerts:
          - exp_labels: { severity: warning, peer: west }
            exp_annotations:
              summary: The clock of west differs from that of a server by more than a minute.
              description: Enable NTP on both; calls may fail when they differ by more than 30 minutes.
          - exp_labels: { severity: warning, node: app-1 }
            exp_annotations:
              summary: The clock of app-1 differs from that of a server by more than a minute.
              description: Enable NTP on both; calls may fail when they differ by more than 30 minutes.

  - name: RootExpiring, the root of a peer
    interval: 1m
    input_series:
      - { series: 'isthmus_peering_root_expiry_seconds{peer="west"}', values: 86400+0x40 }
      - { series: 'isthmus_ca_root_expiry_seconds', values: 300000000+0x40 }
    alert_rule_test:
      - alertname: IsthmusRootExpiring
        eval_time: 8m
        exp_alerts:
          - exp_labels: { severity: warning, peer: west }
            exp_annotations:
              summary: The CA root of west expires within 30 days.
              description: Its operator gives the CA a new root with isthmus connect ca set-config.

  - name: GuestCertificateExpiring
    interval: 1m
    input_series:
      - { series: 'isthmus_guest_certificate_expiry_seconds{guest="acme"}', values: 86400+0x10 }
      - { series: 'isthmus_guest_certificate_expiry_seconds{guest="globex"}', values: 30000000+0x10 }
    alert_rule_test:
      - alertname: IsthmusGuestCertificateExpiring
        eval_time: 8m
        exp_alerts:
          - exp_labels: { severity: warning, guest: acme }
            exp_annotations:
              summary: A certificate of the guest acme expires within 30 days, or has expired.
              description: isthmus check names it, and the command that replaces or removes it.

  - name: CaNeedsAttention
    interval: 1m
    input_series:
      - { series: 'isthmus_ca_problems{datacenter="west"}', values: 1+0x20 }
    alert_rule_test:
      - alertname: IsthmusCaNeedsAttention
        eval_time: 18m
        exp_alerts:
          - exp_labels: { severity: warning, datacenter: west }
            exp_annotations:
              summary: The CA of west needs its operator.
              description: isthmus check names the cause, such as an issuer that is not renewed.

  - name: AgentCertificateExpiring, an hour is left
    interval: 1m
    input_series:
      - { series: 'isthmus_agent_tls_cert_expiry_seconds{instance="s1"}', values: 3600+0x40 }
    alert_rule_test:
      - alertname: IsthmusAgentCertificateExpiring
        eval_time: 8m
        exp_alerts:
          - exp_labels: { severity: warning, instance: s1 }
            exp_annotations:
              summary: The HTTPS certificate of s1 expires within 12 hours.
              description: Replace its files, or read its log.

  - name: IntentionMissing, not a caller that an intention denies
    interval: 1m
    input_series:
      - { series: 'isthmus_proxy_denials_total{service="api", caller="web", peer="west", reason="denied-by-default"}', values: 0+5x40 }
      - { series: 'isthmus_proxy_denials_total{service="api", caller="job", reason="denied"}', values: 0+5x40 }
    alert_rule_test:
      - alertname: IsthmusIntentionMissing
        eval_time: 8m
        exp_alerts:
          - exp_labels: { severity: critical, service: api, caller: web, peer: west }
            exp_annotations:
              summary: No intention allows the calls from web@west to api.
              description: isthmus why web@west api says what to write.

  - name: AppSlow, not a fast or an idle service
    interval: 1m
    input_series:
      - { series: 'isthmus_proxy_request_duration_seconds_bucket{door="inbound", service="api", le="0.5"}', values: 0+5x40 }
      - { series: 'isthmus_proxy_request_duration_seconds_bucket{door="inbound", service="api", le="1"}', values: 0+10x40 }
      - { series: 'isthmus_proxy_request_duration_seconds_bucket{door="inbound", service="api", le="+Inf"}', values: 0+10x40 }
      - { series: 'isthmus_proxy_request_duration_seconds_bucket{door="inbound", service="web", le="0.5"}', values: 0+10x40 }
      - { series: 'isthmus_proxy_request_duration_seconds_bucket{door="inbound", service="web", le="1"}', values: 0+10x40 }
      - { series: 'isthmus_proxy_request_duration_seconds_bucket{door="inbound", service="web", le="+Inf"}', values: 0+10x40 }
      - { series: 'isthmus_proxy_request_duration_seconds_bucket{door="inbound", service="idle", le="0.5"}', values: 0+0x40 }
      - { series: 'isthmus_proxy_request_duration_seconds_bucket{door="inbound", service="idle", le="1"}', values: 0+0x40 }
      - { series: 'isthmus_proxy_request_duration_seconds_bucket{door="inbound", service="idle", le="+Inf"}', values: 0+0x40 }
    alert_rule_test:
      - alertname: IsthmusAppSlow
        eval_time: 8m
        exp_alerts:
          - exp_labels: { severity: warning, service: api }
            exp_annotations:
              summary: More than one request in ten to api takes over 500 ms.
              description: Look at the app and at what it calls.

  - name: CallsFailing, not for 4xx or one burst
    interval: 1m
    input_series:
      - { series: 'isthmus_proxy_requests_total{door="outbound", service="web", upstream="db", class="5xx"}', values: 1+0x4 90+0x20 }
      - { series: 'isthmus_proxy_requests_total{door="outbound", service="web", upstream="api?peer=west", class="2xx"}', values: 0+9x40 }
      - { series: 'isthmus_proxy_requests_total{door="outbound", service="web", upstream="api?peer=west", class="5xx"}', values: 0+1x40 }
      - { series: 'isthmus_proxy_requests_total{door="outbound", service="web", upstream="shop", class="4xx"}', values: 0+9x40 }
    alert_rule_test:
      - alertname: IsthmusCallsFailing
        eval_time: 8m
        exp_alerts:
          - exp_labels: { severity: critical, service: web, upstream: 'api?peer=west' }
            exp_annotations:
              summary: Over 5% of the calls from web to api@west fail.
              description: isthmus top names the cause, if a proxy knows it.

  - name: CallsUnreachable, not for a caller that gives up, nor for a lost peer
    interval: 1m
    input_series:
      - { series: 'isthmus_problems{kind="peer-silent", severity="critical", peer="north"}', values: 1+0x40 }
      - { series: 'isthmus_proxy_failures_total{service="web", upstream="db?peer=north", reason="gateway-unreachable"}', values: 0+1x40 }
      - { series: 'isthmus_proxy_failures_total{service="web", upstream="db?peer=west", reason="gateway-unreachable"}', values: 0+1x40 }
      - { series: 'isthmus_proxy_failures_total{service="db", reason="app-unreachable"}', values: 0+1x40 }
      - { series: 'isthmus_proxy_failures_total{service="web", upstream="api", reason="client-abort"}', values: 0+1x40 }
    alert_rule_test:
      - alertname: IsthmusCallsUnreachable
        eval_time: 8m
        exp_alerts:
          - exp_labels: { severity: critical, service: web, upstream: 'db?peer=west', reason: gateway-unreachable }
            exp_annotations:
              summary: 'The proxy of web cannot reach db@west: gateway-unreachable.'
              description: isthmus top and the log of the proxy have the address and the error.
          - exp_labels: { severity: critical, service: db, reason: app-unreachable }
            exp_annotations:
              summary: 'The proxy of db cannot reach its app: app-unreachable.'
              description: isthmus top and the log of the proxy have the address and the error.

  - name: UpstreamClosed, by a peer or by a port that is taken
    interval: 1m
    input_series:
      - { series: 'isthmus_problems{kind="upstream-closed", severity="critical", peer="west"}', values: 1+0x40 }
      - { series: 'isthmus_proxy_unbound_upstreams{service="web"}', values: 1+0x40 }
      - { series: 'isthmus_proxy_unbound_upstreams{service="api"}', values: 0+0x40 }
    alert_rule_test:
      - alertname: IsthmusUpstreamClosed
        eval_time: 8m
        exp_alerts:
          - exp_labels: { severity: critical, peer: west }
            exp_annotations:
              summary: 'Upstreams in peer west have no port, so apps cannot connect.'
              description: isthmus top names them and the cause.
          - exp_labels: { severity: critical, service: web }
            exp_annotations:
              summary: 'Upstreams of web have no port, so apps cannot connect.'
              description: isthmus top names them and the cause.

  - name: PeerSilent, also while the server restarts
    interval: 1m
    input_series:
      - { series: 'isthmus_problems{kind="peer-silent", severity="critical", peer="west"}', values: 1+0x6 stale }
    alert_rule_test:
      - alertname: IsthmusPeerSilent
        eval_time: 8m
        exp_alerts:
          - exp_labels: { severity: critical, peer: west }
            exp_annotations:
              summary: Peer west is silent or not connected.
              description: isthmus status says why.

  - name: PeerFrozen, not a lost peer
    interval: 1m
    input_series:
      - { series: 'isthmus_problems{kind="peer-silent", severity="warning", peer="west"}', values: 1+0x40 }
      - { series: 'isthmus_problems{kind="peer-silent", severity="critical", peer="north"}', values: 1+0x40 }
    alert_rule_test:
      - alertname: IsthmusPeerFrozen
        eval_time: 8m
        exp_alerts:
          - exp_labels: { severity: warning, peer: west }
            exp_annotations:
              summary: Peer west does not confirm its services.
              description: isthmus status says why.

  - name: ProxyDetached, an old snapshot
    interval: 1m
    input_series:
      - { series: 'isthmus_proxy_snapshot_age_seconds{service="api"}', values: 0+60x40 }
    alert_rule_test:
      - alertname: IsthmusProxyDetached
        eval_time: 8m
        exp_alerts:
          - exp_labels: { severity: warning, service: api }
            exp_annotations:
              summary: A proxy of api reaches no server.
              description: Read its log; check its agent, its token and the clock of its host.

  - name: StoreFailing, a single failed write
    interval: 1m
    input_series:
      - { series: 'isthmus_agent_store_errors_total{instance="s1"}', values: 0+0x4 1+0x20 }
    alert_rule_test:
      - alertname: IsthmusStoreFailing
        eval_time: 8m
        exp_alerts:
          - exp_labels: { severity: critical, instance: s1 }
            exp_annotations:
              summary: The store of server s1 fails.
              description: Its log says why; check its disk, or etcd.

  - name: ServersUnhealthy, one alert for all servers
    interval: 1m
    input_series:
      - { series: 'consul_autopilot_healthy{datacenter="east", instance="s1"}', values: 0+0x40 }
      - { series: 'consul_autopilot_healthy{datacenter="east", instance="s2"}', values: 0+0x40 }
      - { series: 'consul_autopilot_healthy{datacenter="west"}', values: 1+0x40 }
    alert_rule_test:
      - alertname: IsthmusServersUnhealthy
        eval_time: 8m
        exp_alerts:
          - exp_labels: { severity: critical, datacenter: east }
            exp_annotations:
              summary: 'A server of east or a member of its etcd is away, or etcd rejects writes.'
              description: isthmus top and isthmus operator autopilot state name it.

  - name: EtcdCertificateExpiring, a day is left
    interval: 1m
    input_series:
      - { series: 'isthmus_agent_store_cert_expiry_seconds{instance="s1"}', values: 86400-10x40 }
    alert_rule_test:
      - alertname: IsthmusEtcdCertificateExpiring
        eval_time: 8m
        exp_alerts:
          - exp_labels: { severity: warning, instance: s1 }
            exp_annotations:
              summary: The certificate of s1 for etcd ends within two weeks.
              description: Put a new one in place of store.etcd.cert_file; nothing renews it.

  - name: ApiSlow, answers take seconds
    interval: 1m
    input_series:
      - { series: 'isthmus_agent_http_request_duration_seconds_bucket{instance="s1", le="1"}', values: 0+1x40 }
      - { series: 'isthmus_agent_http_request_duration_seconds_bucket{instance="s1", le="2.5"}', values: 0+9x40 }
      - { series: 'isthmus_agent_http_request_duration_seconds_bucket{instance="s1", le="+Inf"}', values: 0+9x40 }
    alert_rule_test:
      - alertname: IsthmusApiSlow
        eval_time: 8m
        exp_alerts:
          - exp_labels: { severity: warning, instance: s1 }
            exp_annotations:
              summary: The HTTP API of s1 is slow.
              description: Check its CPU and the write latency of its store.

  - name: NodesFailed, a lost host
    interval: 1m
    input_series:
      - { series: 'isthmus_agent_members{datacenter="east", state="failed"}', values: 1+0x40 }
    alert_rule_test:
      - alertname: IsthmusNodesFailed
        eval_time: 8m
        exp_alerts:
          - exp_labels: { severity: warning, datacenter: east }
            exp_annotations:
              summary: Nodes of east are lost.
              description: isthmus members names them.

  - name: TargetDown, an agent that has ended
    interval: 1m
    input_series:
      - { series: 'up{job="isthmus-agent", instance="s1"}', values: 0+0x40 }
    alert_rule_test:
      - alertname: IsthmusTargetDown
        eval_time: 8m
        exp_alerts:
          - exp_labels: { severity: warning, job: isthmus-agent, instance: s1 }
            exp_annotations:
              summary: s1 cannot be scraped.
              description: Its other alerts cannot fire. Start it, or open its port.

  - name: ProxiesNotScraped, not a cluster with targets or without sidecars
    interval: 1m
    input_series:
      - { series: 'isthmus_mesh_sidecars{datacenter="east", state="up"}', values: 4+0x40 }
      - { series: 'isthmus_mesh_sidecars{datacenter="west", state="up"}', values: 4+0x40 }
      - { series: 'isthmus_mesh_sidecars{datacenter="north", state="up"}', values: 0+0x40 }
      - { series: 'up{job="isthmus-proxy", datacenter="west"}', values: 1+0x40 }
    alert_rule_test:
      - alertname: IsthmusProxiesNotScraped
        eval_time: 8m
        exp_alerts:
          - exp_labels: { severity: warning, datacenter: east }
            exp_annotations:
              summary: 'Prometheus finds no proxy of east, so no alert on calls can fire.'
              description: Set envoy_prometheus_bind_addr, and check the token in http_sd_configs.
