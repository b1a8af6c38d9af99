/** Keys from real servers and files, on a clock that the test advances. */
import { execFile, execFileSync } from 'node:child_process'
import { symlinkSync, renameSync, writeFileSync } from 'node:fs'
import type { ServerResponse } from 'node:http'
import { join } from 'node:path'
import type { TLSSocket } from 'node:tls'
import { promisify } from 'node:util'
import t, { type Test } from 'tap'
import { createLogger, parseLogLine, type LogLine } from '../../../src/lib/log.ts'
import type { JwtProviderResource } from '../../../src/mesh/snapshot/snapshot.ts'
import { ProviderKeys } from '../../../src/proxy/keys/provider-keys.ts'
import { maxKeySetBytes } from '../../../src/proxy/keys/read-key-set.ts'
import { JwtVerifier } from '../../../src/wire/jwt/jwt-verifier.ts'
import { FakeClock } from '../../support/fake-clock.ts'
import { keySet, providerWith, signingKey, startKeyServer, type KeyServer, type SigningKey } from '../../support/key-server.ts'
import { Mint } from '../../support/mint.ts'
import { temporaryDirectory } from '../../support/temporary-directory.ts'
import { eventually } from '../../support/until.ts'

const [one, two, stranger] = [signingKey('one'), signingKey('two'), signingKey('stranger')]
const dir = temporaryDirectory('keys')

/** Follows one provider. Each step resolves when the attempt that it has caused is over. */
async function follow(t: Test, keySetSettings: object) {
  const clock = new FakeClock()
  const log: LogLine[] = []
  const logger = createLogger({ stream: { write: line => void log.push(parseLogLine(line)!) } })
  const keys = new ProviderKeys({ logger, clock, onChange: () => {} })
  t.teardown(() => keys.close())
  let providers = new Map<string, JwtProviderResource>()
  const idle = () => eventually(() => clock.timers === 1)
  const change = (settings: object) => {
    providers = new Map([['login', providerWith(settings)]])
    keys.update(providers)
    return idle()
  }
  await change(keySetSettings)
  const accepts = (key: SigningKey, claims?: object) => {
    const tokens = new JwtVerifier(providers, keys.loaded)
    return tokens.read({ headers: ['authorization', key.bearer(claims)] }, () => tokens).claims('login') !== undefined
  }
  const pass = (ms: number) => clock.advance(ms).then(idle)
  return { keys, clock, log, change, accepts, pass, error: () => String(log.at(-1)?.fields['error']) }
}

const remote = ({ uri }: Pick<KeyServer, 'uri'>, more: object = {}) => ({ Remote: { URI: uri, RequestTimeoutMs: 60_000, ...more } })
const status =
  (code: number, headers = {}) =>
  (response: ServerResponse) =>
    void response.writeHead(code, headers).end(keySet(two))

t.test('keys are fetched once for each CacheDuration, and a removed key stops counting', async t => {
  const server = await startKeyServer(t, `\uFEFF${keySet(one)}`)
  const { accepts, pass, log } = await follow(t, remote(server, { CacheDuration: '5m' }))
  server.answer = keySet(two)
  await pass(299_999)
  t.same(accepts(one), true, 'the cached key is accepted')
  t.same(accepts(one), true, 'it is accepted again')
  t.same(server.requests.length, 1, 'the keys were fetched only once')
  await pass(1)
  t.same(accepts(two), true, 'the new key is accepted after CacheDuration')
  t.same(server.requests.length, 2, 'the keys were fetched a second time')
  t.equal(accepts(one), false)
  server.answer = keySet()
  await pass(0)
  t.equal(accepts(two), false, 'an empty set removes all keys')
  t.match(log.at(-1), { level: 'warn', msg: /has no usable key/ })
})

t.test('a token with an unknown key causes a fetch, at most one in 10 s', async t => {
  const server = await startKeyServer(t, keySet(one))
  const { accepts, pass } = await follow(t, remote(server))
  t.same(accepts(stranger, { iss: 'other' }), false, 'a token of another issuer is refused')
  t.same(accepts(stranger, { exp: 1 }), false, 'an expired token is refused')
  await pass(0)
  t.equal(server.requests.length, 1, 'not a token that no key could make valid')
  for (let i = 0; i < 20; i += 1) {
    accepts(stranger, { i })
    await pass(0)
  }
  t.equal(server.requests.length, 2)
  const sameId = signingKey('one')
  server.answer = keySet(two, sameId)
  await pass(9999)
  t.same(accepts(two), false, 'the new key is unknown within the 10 s')
  t.same(server.requests.length, 2, 'no further fetch has happened')
  await pass(1)
  t.same(accepts(two), true, 'the new key is accepted after 10 s')
  t.same(accepts(sameId), true, 'so is a new key with a known id')
  t.same(server.requests.length, 3, 'one more fetch has happened')
  await pass(60_000)
  t.equal(server.requests.length, 3)
})

t.test('the previous keys stay while the server fails, and the log says why once a minute', async t => {
  const elsewhere = await startKeyServer(t, keySet(two))
  const server = await startKeyServer(t, keySet(one))
  const { accepts, pass, log, error } = await follow(t, remote({ uri: `${server.uri.replace('//', '//me:hidden@')}?key=hidden` }))
  const failures: [KeyServer['answer'], RegExp][] = [
    [status(503), /status 503$/],
    [status(302, { location: elsewhere.uri }), /redirects are not followed/],
    ['<html>hidden</html>', /not a JSON web key set/],
    ['null', /not a JSON web key set/],
    ['{"keys":[1,"a"]}', /not a JSON web key set/],
    [keySet(two).padEnd(maxKeySetBytes + 1), /larger than/],
    [response => response.destroy(), /socket hang up/],
    [response => response.writeHead(200, { 'content-length': 9999 }).write(keySet(two), () => response.destroy()), /aborted/],
  ]
  for (const [answer, cause] of failures) {
    server.answer = answer
    await pass(600_000)
    t.match(error(), cause)
    t.equal(accepts(one), true)
  }
  t.match(log.at(-1), { level: 'warn', msg: /keeping the previous keys/, fields: { provider: 'login', source: server.uri } })
  t.notMatch(JSON.stringify(log), /hidden/)
  t.equal(elsewhere.requests.length, 0)
  server.answer = keySet(two).padEnd(maxKeySetBytes)
  await pass(600_000)
  t.same(accepts(two), true, 'a key set of the maximum size is loaded')
  t.same(accepts(one), false, 'it replaces the previous key')
})

t.test('tokens are refused until there are keys; RetryPolicy sets the first waits', async t => {
  const server = await startKeyServer(t, status(500))
  const RetryPolicy = { NumRetries: 2, RetryPolicyBackOff: { BaseInterval: '100ms', MaxInterval: '100ms' } }
  const { accepts, pass, log } = await follow(t, remote(server, { RetryPolicy }))
  const counts: number[] = []
  for (const ms of [74, 26, 100, 600, 400]) counts.push(await pass(ms).then(() => server.requests.length))
  t.same(counts, [1, 2, 3, 3, 4])
  t.same(
    log.map(each => each.msg),
    ['failed to load the keys of a jwt-provider; refusing its tokens and retrying'],
  )
  server.answer = keySet(one)
  t.equal(accepts(one), false)
  await pass(0)
  t.equal(accepts(one), true)
})

t.test('RequestTimeoutMs ends an answer that trickles, and its connection', async t => {
  const server = await startKeyServer(t, response => {
    const timer = setInterval(() => response.write(' '), 10)
    response.on('close', () => clearInterval(timer))
  })
  const { error } = await follow(t, remote(server, { RequestTimeoutMs: 100 }))
  t.equal(error(), 'no complete response within 100 ms')
  await eventually(() => server.requests.every(each => each.socket.destroyed))
})

t.test('only the first 64 keys are used', async t => {
  const server = await startKeyServer(t, keySet(...Array.from({ length: 63 }, () => stranger), one, two))
  const { accepts, log } = await follow(t, remote(server))
  t.same(accepts(one), true, 'the 64th key is used')
  t.same(accepts(two), false, 'the 65th key is ignored')
  t.match(log, [{ level: 'warn', fields: { keys: 64, ignored: 1 } }])
})

t.test('an https server is verified by its name and TrustedCA', async t => {
  const mint = new Mint()
  const [root, other] = await Promise.all([mint.root('a'), mint.root('b')])
  const leaf = await mint.leaf(root, { san: 'DNS:localhost' })
  const server = await startKeyServer(t, keySet(one), { cert: leaf.certPem, key: leaf.keyPem })
  const named = { uri: server.uri.replace('127.0.0.1', 'localhost') }
  const outcome = async (at: { uri: string }, TrustedCA?: object) => {
    const { accepts, error } = await follow(t, remote(at, TrustedCA && { JWKSCluster: { TLSCertificates: { TrustedCA } } }))
    return accepts(one) || error()
  }
  process.env['KEYS_CA'] = root.certPem
  const forms = { Filename: root.certPath, InlineString: root.certPem, InlineBytes: btoa(root.certPem), EnvironmentVariable: 'KEYS_CA' }
  for (const [name, value] of Object.entries(forms)) t.equal(await outcome(named, { [name]: value }), true, name)
  const { socket, headers } = server.requests[0]!
  t.same((socket as TLSSocket & { servername: string }).servername, 'localhost', 'the host name is sent as SNI')
  t.same(headers.host, new URL(named.uri).host, 'the Host header names the server')
  t.match(await outcome(named), /issuer certificate/)
  t.match(await outcome(named, { InlineString: other.certPem }), /issuer certificate/)
  t.match(await outcome(server, { InlineString: root.certPem }), /does not match/)
  for (const empty of [{}, { EnvironmentVariable: 'KEYS_NO_CA' }, { InlineBytes: '%' }])
    t.equal(await outcome(named, empty), 'TrustedCA has no certificate in PEM')
})

t.test('a file is read again when it changes, also behind a replaced link', async t => {
  const path = join(dir, 'keys.json')
  const { accepts, pass, error } = await follow(t, { Local: { Filename: path } })
  t.match(error(), /ENOENT/)
  const replace = async (name: string, text: string) => {
    writeFileSync(join(dir, name), text)
    symlinkSync(name, `${path}.new`)
    renameSync(`${path}.new`, path)
    await pass(1000)
    return [accepts(one), accepts(two)]
  }
  t.same(await replace('a', keySet(one)), [true, false])
  t.same(await replace('b', keySet(two).slice(0, 50)), [true, false])
  t.same(await replace('c', keySet(two).padEnd(maxKeySetBytes + 1)), [true, false])
  t.same(await replace('d', keySet(two)), [false, true])
  t.match((await follow(t, remote({ uri: `file://${path}` }))).error(), /not a valid http or https address/)
  execFileSync('mkfifo', [join(dir, 'pipe')])
  t.match((await follow(t, { Local: { Filename: join(dir, 'pipe') } })).error(), /is not a regular file/)
})

t.test('keys outlast a change of settings, but not a change of the URI or the end of the provider', async t => {
  const server = await startKeyServer(t, keySet(one))
  const { accepts, change, keys, clock } = await follow(t, remote(server))
  await change(remote(server))
  t.equal(server.requests.length, 1, 'an equal provider causes no fetch')
  server.answer = status(500)
  await change(remote(server, { CacheDuration: '1h' }))
  t.same(accepts(one), true, 'the key outlasts a change of settings')
  t.same(server.requests.length, 2, 'the change causes a fetch')
  await change(remote({ uri: `${server.uri}2` }))
  t.equal(accepts(one), false)
  keys.update(new Map())
  t.same(clock.timers, 0, 'no timer remains after the provider is removed')
  t.same(keys.loaded.size, 0, 'no keys remain')
})

t.test('neither a fetch under way nor the next one keeps a process alive', async t => {
  const [silent, answering] = await Promise.all([startKeyServer(t, () => {}), startKeyServer(t, keySet(one))])
  const providers = [silent, answering].map(each => [each.uri, providerWith(remote(each))])
  const program = `
    const { ProviderKeys } = await import(${JSON.stringify(new URL('../../../src/proxy/keys/provider-keys.js', import.meta.url))})
    const work = setInterval(() => {}, 1000)
    new ProviderKeys({ logger: { info() {} }, onChange: () => clearInterval(work) }).update(new Map(${JSON.stringify(providers)}))`
  t.same(await promisify(execFile)(process.execPath, ['--input-type=module', '-e', program], { timeout: 25_000 }), {
    stdout: '',
    stderr: '',
  })
})
