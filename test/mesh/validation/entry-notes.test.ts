// Settings of a config entry without effect are reported, and nothing is reported for fully supported entries.
import t from 'tap'
import { parseConfigEntry } from '../../../src/mesh/config/config-entry.ts'
import { entryNotes } from '../../../src/mesh/validation/entry-notes.ts'

t.test('settings that change nothing are named with what is so instead', t => {
  const cases: [Record<string, unknown>, RegExp[]][] = [
    [{ Kind: 'mesh', TLS: { Incoming: { TLSMinVersion: 'TLSv1_3' } }, HTTP: { SanitizeXForwardedClientCert: true } }, []],
    [
      { Kind: 'mesh', TLS: { Incoming: { TLSMinVersion: 'TLSv1_0' }, Outgoing: { TLSMaxVersion: 'TLSv1_1', CipherSuites: ['RC4'] } } },
      [/^TLS\.Incoming\.TLSMinVersion TLSv1_0 is treated as TLSv1_2/, /^TLS\.Outgoing\.TLSMaxVersion /, /"RC4".*default suites apply$/],
    ],
    [{ Kind: 'mesh', TLS: { Incoming: { TLSMinVersion: 'TLSv1_2' } }, Peering: { PeerThroughMeshGateways: true } }, []],
    [
      { Kind: 'jwt-provider', Name: 'a', JSONWebKeySet: { Remote: { URI: 'ftp://login.example/keys' } } },
      [/^JSONWebKeySet\.Remote changes nothing here: keys are fetched over http and https only/],
    ],
    [
      { Kind: 'service-intentions', Name: 'a', Sources: [{ Name: 'b', Permissions: [{ Action: 'allow', HTTP: { PathPrefix: '/c' } }] }] },
      [],
    ],
    [{ Kind: 'jwt-provider', Name: 'a', JSONWebKeySet: { Local: { JWKS: 'e30=' } } }, []],
    [
      { Kind: 'proxy-defaults', Name: 'global', Config: { protocol: 'http', envoy_x: 1 }, AccessLogs: { Enabled: true } },
      [/^Config\.envoy_x changes nothing here/],
    ],
    [{ Kind: 'proxy-defaults', Name: 'global', FailoverPolicy: { Mode: 'order-by-locality' } }, []],
    [{ Kind: 'service-defaults', Name: 'a', Protocol: 'http', MaxInboundConnections: 3, MutualTLSMode: 'strict' }, []],
    [
      { Kind: 'service-defaults', Name: 'a', Mode: 'transparent', Destination: { Addresses: ['a'], Port: 1 } },
      [/bypasses this Destination/],
    ],
    [
      { Kind: 'service-defaults', Name: 'a', UpstreamConfig: { Defaults: { BalanceOutboundConnections: 'exact_balance' } } },
      [/^UpstreamConfig\.BalanceOutboundConnections changes nothing here/],
    ],
    [
      { Kind: 'service-router', Name: 'a', Routes: [{ Destination: { NumRetries: 2, RetryOn: ['5xx', 'envoy-ratelimited'] } }] },
      [/^RetryOn envoy-ratelimited changes nothing here: .* RetryOnStatusCodes$/],
    ],
    [{ Kind: 'service-router', Name: 'a', Routes: [{ Destination: { IdleTimeout: '2h', RetryOn: ['unavailable'] } }] }, []],
    [
      { Kind: 'service-intentions', Name: 'a', Sources: ['web@east', 'peer:east/web', 'web '].map(Name => ({ Name, Action: 'deny' })) },
      [/^the source "web@east" .* matches no caller of a peer/, /^the source "peer:east\/web" /, /^"web " .* does not match "web"$/],
    ],
    [{ Kind: 'service-intentions', Name: 'a@west', Sources: [{ Name: 'b', Peer: 'east', Action: 'deny' }] }, [/^"a@west" is treated as/]],
    [{ Kind: 'ingress-gateway', Name: 'a' }, []],
    [{ Kind: 'http-route', Name: 'a', Rules: [{ Filters: { RetryFilter: { RetryOn: ['envoy-ratelimited'] } } }] }, [/^RetryOn envoy-/]],
    [{ Kind: 'proxy-defaults', Config: { local_idle_timeout_ms: 1, bind_port: 1 } }, [/^Config\.bind_port changes nothing here/]],
    [{ Kind: 'service-intentions', Name: 'a', Sources: [{ Name: 'b', Action: 'allow' }] }, []],
  ]
  for (const [input, notes] of cases) {
    const parsed = parseConfigEntry(input)
    t.match(parsed, { ok: true })
    const said = parsed.ok ? entryNotes(parsed.value, { mayHaveEnvoys: true }) : []
    t.equal(said.length, notes.length, said.join('\n'))
    t.match(said, notes)
  }
  t.end()
})
