/** What the TLS keys of a configuration come to: the `tls` stanza, the older keys, and what is refused as Consul refuses it. */
import t from 'tap'
import { loadConfig } from '../../../src/agent/config/load.ts'
import { defaultTlsRules } from '../../../src/agent/lib/tls-suites.ts'

const load = (text: string) => loadConfig({ dev: true, hcl: [`ports { https = 8501 }\n${text}`] })
const files = 'ca_file = "/a/ca.pem" cert_file = "/a/cert.pem" key_file = "/a/key.pem"'

t.test('a key of tls.https wins over one of tls.defaults, and that over the older key', t => {
  const pair = { certFile: '/a/cert.pem', keyFile: '/a/key.pem' }
  const authorities = { file: '/a/ca.pem' }
  const cases: [string, object][] = [
    ['', { pair: undefined, authorities: undefined, verifyIncoming: false }],
    [`tls { defaults { ${files} verify_incoming = true } }`, { pair, authorities, verifyIncoming: true }],
    [`${files} verify_incoming = true`, { pair, authorities, verifyIncoming: true }],
    [`${files} verify_incoming_https = true`, { pair, authorities, verifyIncoming: true }],
    [`${files} verify_incoming_rpc = true`, { pair, authorities, verifyIncoming: false }],
    [`${files} verify_incoming = true verify_incoming_https = false`, { pair, authorities, verifyIncoming: false }],
    [`${files} verify_incoming = true tls { https { verify_incoming = false } }`, { pair, authorities, verifyIncoming: false }],
    [`${files} tls { https { ca_file = "/b/ca.pem" } }`, { pair, authorities: { file: '/b/ca.pem' }, verifyIncoming: false }],
    ['ca_path = "/a"', { pair: undefined, authorities: { directory: '/a' }, verifyIncoming: false }],
  ]
  for (const [text, expected] of cases) t.same(load(text).tls.https, { ...defaultTlsRules, ...expected }, text)
  t.end()
})

t.test('agents that join by ca_file see the certificate of tls.internal_rpc, or else that of tls.defaults', t => {
  const pairOf = (text: string) => load(text).tls.internalRpc.pair
  const pair = { certFile: '/a/cert.pem', keyFile: '/a/key.pem' }
  const own = 'tls { internal_rpc { cert_file = "/b/cert.pem" key_file = "/b/key.pem" } }'
  t.same(pairOf(`tls { defaults { ${files} } }`), pair)
  t.same(pairOf(files), pair)
  t.same(pairOf(`${files} ${own}`), { certFile: '/b/cert.pem', keyFile: '/b/key.pem' })
  t.equal(pairOf(`tls { https { ${files} } }`), undefined)
  t.same(load(own).warnings, [])
  t.same(load('tls { internal_rpc { cert_file = "/b/cert.pem" } }').warnings, [
    'tls.internal_rpc has no key_file: agents that join by ca_file are refused; set both files',
  ])
  t.match(load(`server = false retry_join = ["127.0.0.1"] ${own}`).warnings, [
    /tls\.internal_rpc\.cert_file has no meaning here: a client gets its certificate from the servers when it joins$/,
    /tls\.internal_rpc\.key_file has no meaning here/,
  ])
  t.end()
})

t.test('versions and suites are those of Consul without what is weak', t => {
  const aes = 'TLS_ECDHE_RSA_WITH_AES_128_GCM_SHA256'
  const rules = (text: string) => {
    const { https, grpc } = load(text).tls
    return [https, grpc].map(({ minVersion, cipherSuites }) => [minVersion, cipherSuites.length])
  }
  const all = defaultTlsRules.cipherSuites.length
  const modern = ['TLSv1.3', all]
  const usual = ['TLSv1.2', all]
  t.same(rules(''), [usual, usual])
  t.same(rules('tls_min_version = "tls13"'), [modern, modern])
  t.same(rules('tls { defaults { tls_min_version = "TLSv1_3" } grpc { tls_min_version = "TLSv1_2" } }'), [modern, usual])
  t.same(rules(`tls { https { tls_cipher_suites = "${aes}" } }`), [['TLSv1.2', 1], usual])
  t.match(load('tls { defaults { tls_min_version = "TLSv1_0" } }'), {
    tls: { https: { minVersion: 'TLSv1.2' } },
    warnings: [/^tls\.defaults\.tls_min_version TLSv1_0: older versions than 1\.2 are never served/],
  })
  t.match(load(`tls { defaults { tls_cipher_suites = "${aes},TLS_ECDHE_RSA_WITH_AES_128_CBC_SHA" } }`), {
    tls: { https: { cipherSuites: [aes] } },
    warnings: [/CBC suites are not supported \(TLS_ECDHE_RSA_WITH_AES_128_CBC_SHA\)/],
  })
  t.end()
})

t.test('what cannot work is refused', t => {
  const refused: [string, RegExp][] = [
    ['tls { https { verify_incoming = true } }', /no CA certificates were provided; name the CA of your clients in tls\.https\.ca_file/],
    ['tls { https { cert_file = "/a" } }', /^tls\.https has a cert_file and no key_file; set both/],
    ['tls { defaults { tls_min_version = "tls12" } }', /^tls\.defaults\.tls_min_version: no matching TLS version found for tls12/],
    ['tls { grpc { tls_cipher_suites = "RC4" } }', /^tls\.grpc\.tls_cipher_suites: no matching cipher suite found for RC4/],
    [
      'tls { defaults { tls_min_version = "TLSv1_3" tls_cipher_suites = "TLS_ECDHE_RSA_WITH_AES_128_GCM_SHA256" } }',
      /TLS 1\.3 cipher suites are not configurable/,
    ],
    ['tls { grpc { verify_outgoing = true } }', /invalid config key tls\.grpc\.verify_outgoing/],
    [
      'tls { https { verify_server_hostname = true } }',
      /invalid config key tls\.https\.verify_server_hostname at line 2; it belongs in tls\.internal_rpc$/m,
    ],
    ['tls { https { use_auto_cert = true } }', /invalid config key tls\.https\.use_auto_cert at line 2; it belongs in tls\.grpc$/m],
  ]
  for (const [text, message] of refused) t.throws(() => load(text), message, text)
  t.end()
})

t.test('an HTTPS port that verifies its clients may be beyond loopback', t => {
  const open = 'client_addr = "10.0.0.1" ports { http = -1 grpc = -1 }'
  t.throws(() => load(open), /^client_addr 10\.0\.0\.1 is not a loopback address/)
  t.throws(() => load('addresses { https = "10.0.0.1" }'), /^addresses\.https 10\.0\.0\.1 is not a loopback address/)
  const verified = load(`${open} ${files} verify_incoming = true`)
  t.same(verified.listeners.https, { host: '10.0.0.1', port: 8501 })
  t.equal(verified.listeners.http, undefined)
  t.end()
})
