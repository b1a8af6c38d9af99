// The agent behind TLS: proven by a CA that the operator names, refused otherwise; and the command's own certificate.
import { createServer } from 'node:https'
import type { TLSSocket } from 'node:tls'
import t from 'tap'
import { startAgent } from '../../src/agent/agent.ts'
import { silentLogger } from '../../src/lib/log.ts'
import { Mint } from '../support/mint.ts'
import { isthmus } from './harness.ts'

void t.test('an agent behind TLS is believed only if the named CA vouches for it', async t => {
  const mint = new Mint()
  const ca = await mint.root('a.consul')
  const other = await mint.root('b.consul')
  const server = await mint.leaf(ca, { san: 'DNS:agent.example,IP:127.0.0.1' })
  const client = await mint.leaf(ca, { san: 'DNS:me.example' })
  const shown: (string | undefined)[] = []
  let auth: string | undefined
  const https = createServer(
    { cert: server.certPem, key: server.keyPem, ca: ca.certPem, requestCert: true, rejectUnauthorized: false },
    (incoming, outgoing) => {
      shown.push((incoming.socket as TLSSocket).getPeerCertificate().subjectaltname)
      auth = incoming.headers.authorization
      outgoing.end('[]')
    },
  )
  t.teardown(() => new Promise(resolve => https.close(resolve)))
  await new Promise<void>(resolve => https.listen(0, '127.0.0.1', resolve))
  const address = `127.0.0.1:${(https.address() as { port: number }).port}`
  const list = (flags: string[], env: Record<string, string> = {}) => isthmus(['peering', 'list', ...flags], { env })

  const fine = { code: 0, stdout: 'There are no peering connections.\n', stderr: '' }
  t.same(await list([`-http-addr=https://${address}`, `-ca-file=${ca.certPath}`]), fine)
  t.same(await list([`-http-addr=${address}`], { CONSUL_HTTP_SSL: 'true', CONSUL_CACERT: ca.certPath }), fine)
  t.same(await list([`-http-addr=https://${address}`, `-ca-file=${ca.certPath}`, '-tls-server-name=agent.example']), fine)
  const directory = t.testdir({ 'a.pem': other.certPem, 'b.pem': ca.certPem })
  t.same(await list([`-http-addr=https://${address}`, `-ca-path=${directory}`]), fine)
  t.same(await list([`-http-addr=https://${address}`], { CONSUL_CAPATH: directory, CONSUL_HTTP_AUTH: 'me:secret' }), fine)
  t.equal(auth, 'Basic bWU6c2VjcmV0')
  const own = [`-client-cert=${client.certPath}`, `-client-key=${client.keyPath}`]
  t.same(await list([`-http-addr=https://${address}`, `-ca-file=${ca.certPath}`, ...own]), fine)
  t.equal(shown.at(-1), 'DNS:me.example')
  t.ok(shown.slice(0, -1).every(each => each === undefined))

  const refused: [string[], RegExp][] = [
    [
      [],
      /certificate signed by unknown authority\nThe certificate of https:\S+ was signed by a CA that this machine does not trust\. Name/,
    ],
    [
      [`-ca-file=${other.certPath}`],
      /\nThe certificate of https:\S+ was signed by another CA than that in \S+\.crt\. Name the agent's CA with --ca-file/,
    ],
    [
      [`-ca-file=${ca.certPath}`, '-tls-server-name=other.example'],
      /certificate is valid for agent\.example, 127\.0\.0\.1, not other\.example\n.*--tls-server-name/,
    ],
    [
      [`-ca-file=${ca.certPath}`, `-client-cert=${client.certPath}`],
      /\.crt is given without its key; a client certificate needs both files/,
    ],
    [
      [`-ca-file=${ca.certPath}`, `-client-cert=${client.certPath}`, `-client-key=${server.keyPath}`],
      /cannot use \S+ and \S+ for TLS: .*mismatch/,
    ],
    [['-ca-file=/nonexistent/ca.pem'], /Failed to read file: .*\/nonexistent\/ca\.pem/],
  ]
  for (const [flags, message] of refused) {
    t.match(await list([`-http-addr=https://${address}`, ...flags]), { code: 1, stderr: message }, message.source)
  }
  const expired = await mint.leaf(ca, { san: 'IP:127.0.0.1', days: 0 })
  https.setSecureContext({ cert: expired.certPem, key: expired.keyPem })
  t.match(await list([`-http-addr=https://${address}`, `-ca-file=${ca.certPath}`]), {
    code: 1,
    stderr:
      /certificate has expired or is not yet valid\nThe certificate of https:\S+, or its CA's, has expired\. Check the clock here; then renew/,
  })
  https.setSecureContext({ cert: server.certPem, key: server.keyPem })
  t.same(await list([`-http-addr=https://${address}`], { CONSUL_HTTP_SSL_VERIFY: 'false' }), fine, 'unless the operator says not to look')
})

void t.test('plain HTTP to an HTTPS port and the reverse are told apart from other failures', async t => {
  const flags = { bind_addr: '127.0.0.1', ports: { http: 0, https: 0, dns: -1, grpc: -1, grpc_tls: -1 } }
  const agent = await startAgent({ dev: true, flags, env: {} }, { logger: silentLogger() })
  t.teardown(() => agent.close())
  const list = (address: string) => isthmus(['peering', 'list', `-http-addr=${address}`])
  t.match(await list(agent.httpsUrl!.replace('https', 'http')), {
    code: 1,
    stderr:
      /http:\S+ speaks HTTPS, and was asked over plain HTTP\.\nWrite --http-addr https:\S+ \(or set CONSUL_HTTP_SSL=true\), and name the agent's CA/,
  })
  t.match(await list(agent.httpUrl.replace('http', 'https')), {
    code: 1,
    stderr: /server gave HTTP response to HTTPS client\nhttps:\S+ does not speak HTTPS\. Write --http-addr http:/,
  })
})
