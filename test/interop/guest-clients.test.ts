// Unmodified clients call as guests, at their default settings and with every check on. Only the host name is resolved for them, to loopback.
import { execFile } from 'node:child_process'
import { once } from 'node:events'
import { readFileSync, writeFileSync } from 'node:fs'
import { createServer } from 'node:http'
import type { AddressInfo } from 'node:net'
import { join, resolve } from 'node:path'
import { connect as connectTls } from 'node:tls'
import { promisify } from 'node:util'
import { Client, credentials, Server, ServerCredentials, type ServerDuplexStream, type ServerUnaryCall } from '@grpc/grpc-js'
import t from 'tap'
// @ts-expect-error The package has no types.
import { WebSocket, WebSocketServer } from 'ws'
import { which } from '../../bench/machine/programs.ts'
import { onlyDeep } from '../support/deep.ts'
import { buildGoProgram, loudly } from '../support/go-program.ts'
import { domain, startGuestScene } from '../support/scenes/guest-scene.ts'
import { issue, type Issued } from '../support/partner-pki.ts'
import { temporaryDirectory } from '../support/temporary-directory.ts'
import { until } from '../support/until.ts'

t.setTimeout(600_000)
const missing = (program: string) => loudly(which(program) ? undefined : `there is no ${program}: its calls as a guest were not tested`)
if (missing('openssl')) t.plan(0, 'there is no openssl')

const sources = resolve('test/interop/guest-clients')
const directory = temporaryDirectory('guest-clients')
const read = (name: string) => readFileSync(join(directory, name))
const write = (name: string, content: string) => writeFileSync(join(directory, name), content)
/** Without the environment's proxy variables, which would take the calls off loopback. */
const env = { PATH: process.env['PATH'], HOME: process.env['HOME'] }
const run = async (program: string, ...args: string[]) => (await promisify(execFile)(program, args, { cwd: directory, env })).stdout

// Each app answers with the name of the caller.
const callerIn = (xfcc: unknown) => /\/dc\/guest\/svc\/([\w-]+)/.exec(String(xfcc))?.[1] ?? 'nobody'
const xfcc = 'x-forwarded-client-cert'
const api = createServer((request, response) => response.end(callerIn(request.headers[xfcc])))
new WebSocketServer({ server: api }).on('connection', (socket: any, request: any) =>
  socket.on('message', () => socket.send(callerIn(request.headers[xfcc]))),
)
await once(api.listen(0, '127.0.0.1').unref(), 'listening')
const rpc = new Server()
const toBytes = (text: string) => Buffer.from(text)
const unary = (call: ServerUnaryCall<string, string>, done: any) => done(null, callerIn(call.metadata.get(xfcc)))
const stream = (call: ServerDuplexStream<string, string>) =>
  call.on('data', () => call.write(callerIn(call.metadata.get(xfcc)))).on('end', () => call.end())
rpc.register('/test.Who/Unary', unary, toBytes, String, 'unary')
rpc.register('/test.Who/Stream', stream, toBytes, String, 'bidi')
const rpcPort = await promisify(rpc.bindAsync.bind(rpc))('127.0.0.1:0', ServerCredentials.createInsecure())

const scene = await startGuestScene([], {}, { apps: { api: (api.address() as AddressInfo).port, rpc: rpcPort } })
t.teardown(async () => {
  await scene.stop()
  rpc.forceShutdown()
})

/** The caller `name` of `guest` has the files `name.pem` and `name.key`. */
interface Caller {
  name: string
  guest: string
  what: string
}
const pinned: Caller = { name: 'client', guest: 'acme', what: 'the certificate of the instructions' }
const named: Caller = { name: 'named', guest: 'initech', what: "a certificate of the partner's CA, through an intermediate" }
const pinsBesideCa: Caller[] = [
  { name: 'self-signed', guest: 'initech', what: 'a self-signed pin beside a CA' },
  { name: 'unrelated', guest: 'initech', what: 'a pin from an unrelated CA, beside a CA' },
]
const hostOf = ({ guest }: Caller, service = 'api') => `${service}--${guest}.${domain}`
const urlOf = (caller: Caller) => `https://${hostOf(caller)}:${scene.port}/`
const filesOf = ({ name }: Caller) => ['ca.pem', `${name}.pem`, `${name}.key`] as const
function save(name: string, { cert, key }: Issued): string {
  write(`${name}.pem`, cert)
  write(`${name}.key`, key)
  return `--caller ${name}=@${join(directory, name)}.pem`
}

await scene.must(`guest configure --domain ${domain}`)
const instructions = (await scene.must('guest instructions acme')).stdout
await run('sh', '-c', /^openssl .*/m.exec(instructions)![0])
write('ca.pem', /-----BEGIN.*CERTIFICATE-----\n/s.exec(instructions)![0])
await scene.must(`guest create acme --caller client=@${join(directory, 'client.pem')}`)
const root = issue('root', { isCa: true })
save('named', issue('named', { issuer: issue('issuing', { isCa: true, issuer: root }), names: ['named.initech.example'] }))
const pins = [save('self-signed', issue('self')), save('unrelated', issue('leaf', { issuer: issue('unrelated', { isCa: true }) }))]
await scene.must(`guest create initech --ca @${scene.file(root.cert)} --caller named=named.initech.example ${pins.join(' ')}`)
await scene.must('share api rpc --with *@acme,*@initech')

const curl = (version: string) => async (caller: Caller) => {
  const [ca, cert, key] = filesOf(caller)
  const flags = `-sS --http${version} -w :%{http_version} --cacert ${ca} --cert ${cert} --key ${key} --connect-to ::127.0.0.1:`
  return (await run('curl', ...flags.split(' '), urlOf(caller))).replace(`:${version}`, '')
}

async function prepareJava(): Promise<void> {
  write('hosts', `127.0.0.1 ${hostOf(pinned)} ${hostOf(named)}\n`)
  await run('javac', '-d', '.', join(sources, 'Client.java'))
  await run('keytool', ...'-importcert -noprompt -file ca.pem -keystore trust.p12 -storepass example'.split(' '))
}

async function java(caller: Caller): Promise<string> {
  const [, cert, key] = filesOf(caller)
  await run('openssl', ...`pkcs12 -export -in ${cert} -inkey ${key} -out key.p12 -passout pass:example`.split(' '))
  const stores = ['key', 'trust'].flatMap(kind => [
    `-Djavax.net.ssl.${kind}Store=${kind}.p12`,
    `-Djavax.net.ssl.${kind}StorePassword=example`,
  ])
  return run('java', ...stores, '-Djdk.net.hosts.file=hosts', '-XX:TieredStopAtLevel=1', 'Client', urlOf(caller))
}

/** The server's certificate is verified for the name in `ssl_target_name_override`. */
function grpcClient(caller: Caller): Client {
  const [ca, cert, key] = filesOf(caller).map(read)
  const host = hostOf(caller, 'rpc')
  const options = { 'grpc.ssl_target_name_override': host, 'grpc.default_authority': host, 'grpc.enable_http_proxy': 0 }
  const client = new Client(`127.0.0.1:${scene.port}`, credentials.createSsl(ca, key, cert), {
    ...options,
    'grpc.use_local_subchannel_pool': 1,
  })
  t.teardown(() => client.close())
  return client
}

function grpcUnary(caller: Caller): Promise<string> {
  return new Promise((done, fail) =>
    grpcClient(caller).makeUnaryRequest('/test.Who/Unary', toBytes, String, 'who', (error, text) => (error ? fail(error) : done(text!))),
  )
}

/** Each message is sent only after the answer to the previous one. */
async function grpcStream(caller: Caller): Promise<string> {
  const call = grpcClient(caller).makeBidiStreamRequest('/test.Who/Stream', toBytes, String)
  call.write('first')
  await once(call, 'data')
  const answered = Promise.all([once(call, 'data'), once(call, 'status')])
  call.end('second')
  return (await answered)[0][0]
}

async function webSocket(caller: Caller): Promise<string> {
  const [ca, cert, key] = filesOf(caller).map(read)
  const lookup = (_host: string, _options: object, done: any) => done(null, [{ address: '127.0.0.1', family: 4 }])
  const socket = new WebSocket(urlOf(caller).replace('https', 'wss'), { ca, cert, key, lookup })
  await once(socket, 'open')
  socket.send('who')
  const [answer] = await once(socket, 'message')
  socket.close()
  await once(socket, 'close')
  return String(answer)
}

const go = join(directory, 'go-client')
const [noCurl, noJava] = [missing('curl'), onlyDeep || missing('javac')]
const [noGo] = await Promise.all([
  buildGoProgram('guest-clients', go, 'its calls as a guest were not tested').then(loudly),
  noJava || prepareJava(),
])
/** Go and Java choose their certificate by the issuers that the server names, so they also call with `pinsBesideCa`. */
const clients: { name: string; call: (caller: Caller) => Promise<string>; skip?: string | false; further?: Caller[] }[] = [
  { name: 'curl with HTTP/1.1', call: curl('1.1'), skip: noCurl },
  { name: 'curl with HTTP/2', call: curl('2'), skip: noCurl },
  {
    name: 'Python',
    call: caller => run('python3', join(sources, 'client.py'), urlOf(caller), ...filesOf(caller)),
    skip: missing('python3'),
  },
  { name: 'Go', call: caller => run(go, urlOf(caller), ...filesOf(caller)), skip: noGo, further: pinsBesideCa },
  { name: 'Java', call: java, skip: noJava, further: pinsBesideCa },
  { name: 'unary gRPC', call: grpcUnary },
  { name: 'streaming gRPC', call: grpcStream },
  { name: 'a WebSocket', call: webSocket },
]

for (const { name, call, skip = false, further = [] } of clients)
  await t.test(name, { skip }, async t => {
    for (const caller of [pinned, named, ...further]) t.equal((await call(caller)).trim(), caller.name, caller.what)
  })

async function presentedIssuer(): Promise<string> {
  const socket = connectTls(scene.tlsOptions('api--acme', undefined))
  await once(socket, 'secureConnect')
  const { fingerprint256 } = socket.getPeerCertificate(true).issuerCertificate
  socket.destroy()
  return fingerprint256
}

await t.test('after a rotation of the root, clients that trust only the former root still call', async t => {
  const before = await presentedIssuer()
  await scene.must('connect ca rotate')
  // A running gateway would take up to 30 s to renew its certificate.
  await scene.gateway.stop()
  await scene.startGateway()
  await until('the gateway presents a certificate of the new root', async () => (await presentedIssuer()) !== before)
  for (const { name, call, skip } of clients)
    for (const caller of skip ? [] : [pinned, named]) t.equal((await call(caller)).trim(), caller.name, `${name}: ${caller.what}`)
})

await t.test('the certificate of the instructions has the type that Chromium requires', async t => {
  t.match(await run('openssl', 'x509', '-in', 'client.pem', '-text'), /SSL Client/)
})
