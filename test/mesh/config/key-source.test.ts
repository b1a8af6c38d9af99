/** The settings for remote keys as proxies get them, and the notes about those without effect. */
import t from 'tap'
import { entryNotes } from '../../../src/mesh/validation/entry-notes.ts'
import { providerEntry, providerWith } from '../../support/key-server.ts'

const uri = 'https://login.example/keys'
const remote = (more: object) => providerWith({ Remote: { URI: uri, ...more } }).keySource?.remote

t.test('settings have defaults and limits, and may be written in snake_case', async t => {
  const retry = { count: 0, firstMs: 1000, maxMs: 10_000 }
  t.strictSame(remote({}), { uri, timeoutMs: 5000, cacheMs: 600_000, retry, isAsync: false })
  const given = {
    request_timeout_ms: 1500,
    cache_duration: '5m',
    fetch_asynchronously: true,
    retry_policy: { num_retries: 3, retry_policy_back_off: { base_interval: '2s', max_interval: '7s' } },
    jwks_cluster: { tls_certificates: { trusted_ca: { inline_bytes: btoa('PEM') } } },
  }
  t.strictSame(remote(given), {
    uri,
    timeoutMs: 1500,
    cacheMs: 300_000,
    retry: { count: 3, firstMs: 2000, maxMs: 7000 },
    isAsync: true,
    trustedCa: { pem: 'PEM' },
  })
  const RetryPolicy = { NumRetries: 'many', RetryPolicyBackOff: { BaseInterval: 1, MaxInterval: 'long' } }
  t.strictSame(remote({ RequestTimeoutMs: 1e9, CacheDuration: 300, RetryPolicy }), {
    uri,
    timeoutMs: 60_000,
    cacheMs: 1000,
    retry: { count: 0, firstMs: 100, maxMs: 1000 },
    isAsync: false,
  })
})

t.test('only settings without effect get a note', async t => {
  const noted = (keys: object) => entryNotes(providerEntry(keys)).map(note => /(\w+) changes nothing/.exec(note)?.[1])
  const trusting = { TLSCertificates: { TrustedCA: { Filename: 'ca.pem' } } }
  t.same(noted({ Local: { Filename: 'keys.json' } }), [])
  t.same(noted({ Remote: { URI: uri, CacheDuration: '1m', JWKSCluster: trusting } }), [])
  t.same(noted({ Remote: { URI: 'http://login.example/keys', JWKSCluster: trusting } }), ['TLSCertificates'])
  const TLSCertificates = { CaCertificateProviderInstance: { InstanceName: 'a' } }
  t.same(noted({ Remote: { URI: uri, JWKSCluster: { DiscoveryType: 'STATIC', ConnectTimeout: '1s', TLSCertificates } } }), [
    'DiscoveryType',
    'ConnectTimeout',
    'CaCertificateProviderInstance',
  ])
})
