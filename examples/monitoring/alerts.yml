# Alert rules for the jobs of prometheus.yml. Tested by: promtool test rules alerts-check.yml
# Alerts of another admin partition than default have the label `partition`: route them to its team by that.
# keep_firing_for bridges a restart of the server, and needs Prometheus 2.42.
# The rules need a scrape and an evaluation at least once a minute, which is the default of Prometheus.
groups:
  - name: isthmus
    rules:
      - record: isthmus:peer_outages
        expr: max by (datacenter, partition, peer) (isthmus_problems{severity="critical", peer!="", kind=~"peer-ended|peer-silent|trust-refused|gateway-down"})

      # The upstreams whose failures follow from a problem that has its own alert.
      - record: isthmus:explained_upstreams
        expr: |
          label_replace(count by (datacenter, partition, upstream) (isthmus_proxy_failures_total), "peer", "$1", "upstream", ".*[?]peer=([^&]+).*")
            and on (datacenter, partition, peer) (isthmus:peer_outages or isthmus_problems{kind=~"import-down|upstream-closed"})

      - record: isthmus:scrapes:count5m
        expr: max by (job, instance) (sum_over_time(up{job=~"isthmus-.*"}[5m]))

      # These counters have no series until they count something, and rate() ignores the first value of a series. So each rule uses that
      # value for three minutes, if the series is new or has been reset, and a recent scrape of its target lacked it.
      - record: isthmus:requests:rate3m
        expr: |
          sum by (datacenter, partition, service, door, upstream, class) (
            (isthmus_proxy_requests_total unless isthmus_proxy_requests_total >= last_over_time(isthmus_proxy_requests_total[1h] offset 3m)) / 180
              and count_over_time(isthmus_proxy_requests_total[5m]) < on (job, instance) group_left isthmus:scrapes:count5m
              or rate(isthmus_proxy_requests_total[3m])
          )

      - record: isthmus:request_durations:rate3m
        expr: |
          sum by (datacenter, partition, service, door, upstream, le) (
            (isthmus_proxy_request_duration_seconds_bucket unless isthmus_proxy_request_duration_seconds_bucket >= last_over_time(isthmus_proxy_request_duration_seconds_bucket[1h] offset 3m)) / 180
              and count_over_time(isthmus_proxy_request_duration_seconds_bucket[5m]) < on (job, instance) group_left isthmus:scrapes:count5m
              or rate(isthmus_proxy_request_duration_seconds_bucket[3m])
          )

      - record: isthmus:denials:rate3m
        expr: |
          sum by (datacenter, partition, service, caller, caller_partition, peer, reason) (
            (isthmus_proxy_denials_total unless isthmus_proxy_denials_total >= last_over_time(isthmus_proxy_denials_total[1h] offset 3m)) / 180
              and count_over_time(isthmus_proxy_denials_total[5m]) < on (job, instance) group_left isthmus:scrapes:count5m
              or rate(isthmus_proxy_denials_total[3m])
          )

      - record: isthmus:failures:rate3m
        expr: |
          sum by (datacenter, partition, service, upstream, reason) (
            (isthmus_proxy_failures_total unless isthmus_proxy_failures_total >= last_over_time(isthmus_proxy_failures_total[1h] offset 3m)) / 180
              and count_over_time(isthmus_proxy_failures_total[5m]) < on (job, instance) group_left isthmus:scrapes:count5m
              or rate(isthmus_proxy_failures_total[3m])
          )

      - record: isthmus:dials:rate3m
        expr: |
          sum by (datacenter, partition, service, upstream, outcome) (
            (isthmus_proxy_dials_total unless isthmus_proxy_dials_total >= last_over_time(isthmus_proxy_dials_total[1h] offset 3m)) / 180
              and count_over_time(isthmus_proxy_dials_total[5m]) < on (job, instance) group_left isthmus:scrapes:count5m
              or rate(isthmus_proxy_dials_total[3m])
          )

      - record: isthmus:api_durations:rate3m
        expr: |
          sum by (datacenter, instance, method, route, le) (
            (isthmus_agent_http_request_duration_seconds_bucket unless isthmus_agent_http_request_duration_seconds_bucket >= last_over_time(isthmus_agent_http_request_duration_seconds_bucket[1h] offset 3m)) / 180
              and count_over_time(isthmus_agent_http_request_duration_seconds_bucket[5m]) < on (job, instance) group_left isthmus:scrapes:count5m
              or rate(isthmus_agent_http_request_duration_seconds_bucket[3m])
          )

      # The problems of isthmus status that have no alert of their own, with the severity that it gives them.
      - alert: IsthmusProblem
        expr: |
          max by (datacenter, partition, kind, severity, peer, service) (
            isthmus_problems{kind!~"gateway-down|peer-silent|upstream-closed|clock-skew|certificate-.*|proxy-detached|store-failing"}
              or isthmus_problems{kind="certificate-expired", service=""}
          )
        for: 1m
        keep_firing_for: 2m
        annotations:
          summary: '{{ $labels.kind }}{{ with $labels.service }} of {{ . }}{{ end }}{{ with $labels.peer }} with {{ . }}{{ end }}.'
          description: isthmus status --problems has the cause and its repair.

      - alert: IsthmusCacheStale
        expr: max by (datacenter, partition, instance) (isthmus_proxy_cache_stale) == 1
        for: 30s
        labels: { severity: critical }
        annotations:
          summary: 'A proxy at {{ $labels.instance }} cannot update its cache, so a restart may undo revocations.'
          description: isthmus status --problems has the cause and its repair.

      - alert: IsthmusProxySilent
        expr: min by (datacenter, instance) (isthmus_host_proxy_scraped) == 0
        for: 1m
        labels: { severity: critical }
        annotations:
          summary: 'A proxy at {{ $labels.instance }} does not answer its agent.'
          description: isthmus status --problems has the cause and its repair.

      - alert: IsthmusGatewayDown
        expr: max by (datacenter, partition) (isthmus_problems{kind="gateway-down", severity="critical", peer=""})
        for: 30s
        labels: { severity: critical }
        annotations:
          summary: 'No mesh gateway of {{ $labels.datacenter }} is up.'
          description: isthmus status says how to start one.

      - alert: IsthmusPeerGatewayDown
        expr: max by (datacenter, partition, peer) (isthmus_problems{kind="gateway-down", peer!=""})
        for: 30s
        keep_firing_for: 2m
        labels: { severity: critical }
        annotations:
          summary: 'Peer {{ $labels.peer }} has no healthy mesh gateway.'
          description: Tell its operator.

      - alert: IsthmusReverseSessionsMissing
        expr: |
          max by (datacenter, partition, peer) (isthmus_proxy_reverse_sessions) == 0
            and max by (datacenter, partition, peer) (isthmus_peering_outgoing_reverse) == 1
            unless on (datacenter, partition, peer) isthmus:peer_outages
        for: 30s
        labels: { severity: critical }
        annotations:
          summary: 'Peer {{ $labels.peer }} cannot be dialled, and no gateway of it has dialled a gateway here.'
          description: Read the logs of the gateways on both sides.

      - alert: IsthmusProxiesDown
        expr: |
          max by (datacenter, partition) (isthmus_mesh_sidecars{state="down"}) > 0
            or max by (datacenter, partition) (isthmus_mesh_gateways{peer="", state="down"}) > 0
        for: 5m
        labels: { severity: warning }
        annotations:
          summary: 'Sidecars or gateways of {{ $labels.datacenter }} are down.'
          description: isthmus top names them.

      - alert: IsthmusCertificateExpired
        expr: isthmus_proxy_leaf_expiry_seconds < 0
        for: 10s
        labels: { severity: critical }
        annotations:
          summary: 'The certificate of a proxy of {{ $labels.service }} has expired.'
          description: Read its log; check its agent, its token and the clock of its host.

      - alert: IsthmusCertificateNotRenewed
        expr: |
          # A certificate is renewed with at least a tenth of its life left, whatever leaf_cert_ttl is.
          (isthmus_proxy_leaf_expiry_seconds > 0) < 0.09 * max_over_time(isthmus_proxy_leaf_expiry_seconds[7d])
        for: 1m
        labels: { severity: warning }
        annotations:
          summary: 'The certificate of a proxy of {{ $labels.service }} is overdue for renewal.'
          description: Read its log; check its agent, its token and the clock of its host.

      - alert: IsthmusClockSkew
        expr: abs(isthmus_peering_clock_skew_seconds or isthmus_node_clock_skew_seconds) > 60
        for: 5m
        labels: { severity: warning }
        annotations:
          summary: 'The clock of {{ $labels.peer }}{{ $labels.node }} differs from that of a server by more than a minute.'
          description: Enable NTP on both; calls may fail when they differ by more than 30 minutes.

      - alert: IsthmusRootExpiring
        expr: |
          min by (datacenter) (isthmus_ca_root_expiry_seconds) < 30 * 86400
            or min by (datacenter, partition, peer) (isthmus_peering_root_expiry_seconds) < 30 * 86400
        for: 5m
        labels: { severity: warning }
        annotations:
          summary: 'The CA root of {{ or $labels.peer $labels.datacenter }} expires within 30 days.'
          description: Its operator gives the CA a new root with isthmus connect ca set-config.

      - alert: IsthmusGuestCertificateExpiring
        expr: min by (datacenter, partition, guest) (isthmus_guest_certificate_expiry_seconds) < 30 * 86400
        for: 5m
        labels: { severity: warning }
        annotations:
          summary: 'A certificate of the guest {{ $labels.guest }} expires within 30 days, or has expired.'
          description: isthmus check names it, and the command that replaces or removes it.

      - alert: IsthmusCaNeedsAttention
        expr: max by (datacenter) (isthmus_ca_problems) > 0
        for: 15m
        labels: { severity: warning }
        annotations:
          summary: 'The CA of {{ $labels.datacenter }} needs its operator.'
          description: isthmus check names the cause, such as an issuer that is not renewed.

      - alert: IsthmusAgentCertificateExpiring
        expr: isthmus_agent_tls_cert_expiry_seconds < 43200
        for: 5m
        labels: { severity: warning }
        annotations:
          summary: 'The HTTPS certificate of {{ $labels.instance }} expires within 12 hours.'
          description: Replace its files, or read its log.

      - alert: IsthmusIntentionMissing
        expr: sum by (datacenter, partition, service, caller, caller_partition, peer) (isthmus:denials:rate3m{reason="denied-by-default"}) > 0
        for: 30s
        labels: { severity: critical }
        annotations:
          summary: 'No intention allows the calls from {{ $labels.caller }}{{ with $labels.peer }}@{{ . }}{{ end }} to {{ $labels.service }}.'
          description: 'isthmus why {{ $labels.caller }}{{ with $labels.peer }}@{{ . }}{{ end }} {{ $labels.service }} says what to write.'

      - alert: IsthmusAppSlow
        expr: histogram_quantile(0.9, sum by (datacenter, partition, service, le) (isthmus:request_durations:rate3m{door="inbound"})) > 0.5
        for: 30s
        labels: { severity: warning }
        annotations:
          summary: 'More than one request in ten to {{ $labels.service }} takes over 500 ms.'
          description: Look at the app and at what it calls.

      # This alert and the next wait as long as their rates look back, so that one burst of failures does not fire them.
      - alert: IsthmusCallsFailing
        expr: |
          sum by (datacenter, partition, service, upstream) (isthmus:requests:rate3m{door="outbound", class=~"5xx|none"})
            / sum by (datacenter, partition, service, upstream) (isthmus:requests:rate3m{door="outbound"}) > 0.05
            unless on (datacenter, partition, upstream) isthmus:explained_upstreams
        for: 3m
        labels: { severity: critical }
        annotations:
          summary: 'Over 5% of the calls from {{ $labels.service }} to {{ reReplaceAll "[?]peer=" "@" $labels.upstream }} fail.'
          description: isthmus top names the cause, if a proxy knows it.

      - alert: IsthmusCallsUnreachable
        expr: |
          # TCP, too. The upstream is empty where a sidecar cannot reach its own app.
          sum by (datacenter, partition, service, upstream, reason) (isthmus:failures:rate3m{reason=~".*unreachable.*|no-.*|certificate-.*|wrong-.*"}) > 0
            unless on (datacenter, partition, upstream) isthmus:explained_upstreams
        for: 3m
        labels: { severity: critical }
        annotations:
          summary: 'The proxy of {{ $labels.service }} cannot reach {{ or (reReplaceAll "[?]peer=" "@" $labels.upstream) "its app" }}: {{ $labels.reason }}.'
          description: isthmus top and the log of the proxy have the address and the error.

      - alert: IsthmusUpstreamClosed
        expr: |
          max by (datacenter, partition, peer) (isthmus_problems{kind="upstream-closed"})
            or max by (datacenter, partition, service) (isthmus_proxy_unbound_upstreams) > 0
        for: 30s
        labels: { severity: critical }
        annotations:
          summary: 'Upstreams {{ with $labels.peer }}in peer {{ . }}{{ else }}of {{ $labels.service }}{{ end }} have no port, so apps cannot connect.'
          description: isthmus top names them and the cause.

      - alert: IsthmusPeerSilent
        expr: max by (datacenter, partition, peer) (isthmus_problems{kind="peer-silent", severity="critical"})
        for: 20s
        keep_firing_for: 2m
        labels: { severity: critical }
        annotations:
          summary: 'Peer {{ $labels.peer }} is silent or not connected.'
          description: isthmus status says why.

      - alert: IsthmusPeerFrozen
        expr: max by (datacenter, partition, peer) (isthmus_problems{kind="peer-silent", severity="warning"})
        for: 1m
        labels: { severity: warning }
        annotations:
          summary: 'Peer {{ $labels.peer }} does not confirm its services.'
          description: isthmus status says why.

      - alert: IsthmusProxyDetached
        expr: isthmus_proxy_snapshot_age_seconds > 60
        for: 1m
        labels: { severity: warning }
        annotations:
          summary: 'A proxy of {{ $labels.service }} reaches no server.'
          description: Read its log; check its agent, its token and the clock of its host.

      - alert: IsthmusStoreFailing
        expr: increase(isthmus_agent_store_errors_total[5m]) > 0 or isthmus_agent_store_silence_seconds > 7
        for: 30s
        labels: { severity: critical }
        annotations:
          summary: 'The store of server {{ $labels.instance }} fails.'
          description: Its log says why; check its disk, or etcd.

      - alert: IsthmusServersUnhealthy
        expr: min by (datacenter) (consul_autopilot_healthy) == 0
        for: 30s
        labels: { severity: critical }
        annotations:
          summary: 'A server of {{ $labels.datacenter }} or a member of its etcd is away, or etcd rejects writes.'
          description: isthmus top and isthmus operator autopilot state name it.

      - alert: IsthmusEtcdCertificateExpiring
        expr: isthmus_agent_store_cert_expiry_seconds < 14 * 86400
        for: 1m
        labels: { severity: warning }
        annotations:
          summary: 'The certificate of {{ $labels.instance }} for etcd ends within two weeks.'
          description: Put a new one in place of store.etcd.cert_file; nothing renews it.

      - alert: IsthmusApiSlow
        expr: histogram_quantile(0.9, sum by (datacenter, instance, le) (isthmus:api_durations:rate3m)) > 1
        for: 5m
        labels: { severity: warning }
        annotations:
          summary: 'The HTTP API of {{ $labels.instance }} is slow.'
          description: Check its CPU and the write latency of its store.

      - alert: IsthmusNodesFailed
        expr: max by (datacenter) (isthmus_agent_members{state="failed"}) > 0
        for: 5m
        labels: { severity: warning }
        annotations:
          summary: 'Nodes of {{ $labels.datacenter }} are lost.'
          description: isthmus members names them.

      - alert: IsthmusTargetDown
        expr: up{job=~"isthmus-.*"} == 0
        for: 1m
        labels: { severity: warning }
        annotations:
          summary: '{{ $labels.instance }} cannot be scraped.'
          description: Its other alerts cannot fire. Start it, or open its port.

      - alert: IsthmusProxiesNotScraped
        expr: |
          max by (datacenter, partition) (isthmus_mesh_sidecars{state="up"}) > 0
            unless count by (datacenter, partition) (up{job=~"isthmus-(proxy|host)"})
        for: 2m
        labels: { severity: warning }
        annotations:
          summary: 'Prometheus finds no proxy of {{ $labels.datacenter }}, so no alert on calls can fire.'
          description: Set envoy_prometheus_bind_addr, and check the token in http_sd_configs.
