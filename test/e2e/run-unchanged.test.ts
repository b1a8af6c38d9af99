// A program under `isthmus run --as` keeps what it had without it: its ways to other hosts, its descriptors and its terminal.
import { spawn, spawnSync } from 'node:child_process'
import { once } from 'node:events'
import { readFileSync, writeFileSync } from 'node:fs'
import { createServer } from 'node:http'
import { createServer as createHttpsServer } from 'node:https'
import { connect, createServer as createTcpServer, type AddressInfo, type Server, type Socket } from 'node:net'
import { join } from 'node:path'
import t from 'tap'
import { startConnectProxy } from '../support/network/connect-proxy.ts'
import { loudly } from '../support/go-program.ts'
import { Mint } from '../support/mint.ts'
import { cliPath, ClusterProcess, isAlive, until } from '../support/processes.ts'

const needs = (program: string) => ({
  skip: loudly(
    process.platform === 'linux' && spawnSync(program, ['--version']).status === 0 ? undefined : `it needs Linux and ${program}`,
  ),
})

async function listen(server: Server): Promise<number> {
  await once(server.listen(0, '127.0.0.1').unref(), 'listening')
  return (server.address() as AddressInfo).port
}

const mint = new Mint()
const root = await mint.root('example')
const leaf = await mint.leaf(root, { san: 'DNS:vault.virtual.consul,DNS:outside.example,DNS:localhost' })
const secure = await listen(
  createHttpsServer({ cert: leaf.certPem, key: leaf.keyPem }, ({ headers }, response) => response.end(`${headers.host}\n`)),
)
const cluster = await ClusterProcess.startInsecure('east')
const company = await startConnectProxy(() => ({ host: '127.0.0.1', port: secure }))
t.teardown(() => (company.close(), cluster.stop()))
await cluster.api('PUT', '/v1/agent/service/register', { Name: 'vault', Port: secure, Connect: { SidecarService: {} } })
await cluster.proxy('vault', 'sidecar', '--for', 'vault')

/** Runs a line of the shell, in which `$RUN` stands for `isthmus run --as web --`. */
function start(line: string, env: Record<string, string> = {}) {
  const RUN = `${process.execPath} ${cliPath} run --http-addr=127.0.0.1:${cluster.ports.http} --as web --`
  const trust = { CURL_CA_BUNDLE: root.certPath, NODE_EXTRA_CA_CERTS: root.certPath }
  // A session of its own, so that the terminal of a developer makes no difference.
  const child = spawn('sh', ['-c', line], {
    env: { PATH: process.env['PATH'], RUN, ...trust, ...env },
    cwd: cluster.directory,
    detached: true,
  })
  let output = ''
  for (const stream of [child.stdout, child.stderr]) stream.on('data', chunk => (output += String(chunk)))
  return {
    child,
    shows: (text: RegExp) => until(String(text), async () => text.exec(output) ?? undefined),
    ended: once(child, 'close').then(() => output),
  }
}
const sh = (line: string, env?: Record<string, string>) => start(line, env).ended
await until(
  'vault is reachable',
  async () => (await sh(`$RUN node -e "fetch('https://vault.virtual.consul').then(r => console.log(r.statusText))"`)) === 'OK\n',
)
const both = '$RUN curl -sS https://vault.virtual.consul https://outside.example'
const bothHosts = 'vault.virtual.consul\noutside.example\n'
const asked = () => company.requests.splice(0)

t.test("https reaches the mesh, and other hosts through the company's proxy", needs('curl'), async t => {
  for (const variable of ['https_proxy', 'HTTPS_PROXY', 'all_proxy']) {
    t.equal(await sh(both, { [variable]: `http://u:p@127.0.0.1:${company.port}`, no_proxy: '.consul' }), bothHosts, variable)
    t.strictSame(asked(), [{ authority: 'outside.example:443', credentials: 'u:p' }], 'the proxy gets only the other host')
  }
  const proxy = `http://127.0.0.1:${company.port}`
  const direct = `$RUN curl -sS --noproxy '' https://localhost:${secure}`
  t.equal(await sh(direct, { http_proxy: proxy }), `localhost:${secure}\n`, 'http_proxy does not apply to https')
  const catalog = `$RUN curl -sSk --resolve vault.service.consul:${secure}:127.0.0.1 https://vault.service.consul:${secure}`
  t.match(await sh(catalog, { https_proxy: proxy, no_proxy: '.consul' }), /^vault.service.consul/, 'no_proxy holds for the catalog')
  t.strictSame(asked(), [])
  t.match(await sh(both, { https_proxy: 'http://127.0.0.1:1' }), /outside.example:443 through the proxy in https_proxy: .*ECONNREFUSED/)
})

t.test('Java, which ignores the proxy variables, reaches the mesh', needs('javac'), async t => {
  const Port = await listen(createServer((_, response) => response.end('from plain\n')))
  await cluster.api('PUT', '/v1/agent/service/register', { Name: 'plain', Port, Connect: { SidecarService: {} } })
  await cluster.proxy('plain', 'sidecar', '--for', 'plain')
  const get = 'java.net.URI.create("http://plain.virtual.consul").toURL().openStream().transferTo(System.out)'
  writeFileSync(join(cluster.directory, 'Get.java'), `class Get { public static void main(String[] a) throws Exception { ${get}; } }`)
  await t.resolves(until('Java gets the response', async () => (await sh('$RUN java Get.java')).includes('from plain')))
})

t.test("a client negotiates with the company's proxy itself", needs('curl'), async t => {
  const challenge = 'HTTP/1.1 407 Who\r\nproxy-authenticate: Basic realm="corp"\r\nconnection: close\r\ncontent-length: 0\r\n\r\n'
  const { route } = company
  company.route = request => (request.credentials === 'me:secret' ? route(request) : challenge)
  const env = { https_proxy: `http://127.0.0.1:${company.port}` }
  t.match(await sh('$RUN curl -sS https://outside.example', env), /407/, 'it sees the refusal')
  t.equal(await sh(`${both} --proxy-anyauth -U me:secret`, env), bothHosts, 'and responds to the challenge')
  company.route = route
})

t.test('a SOCKS proxy keeps its calls', needs('curl'), async t => {
  const seen: string[] = []
  const serve = async (client: Socket) => {
    for (const reply of [
      [5, 2],
      [1, 0],
      [5, 0, 0, 1, 0, 0, 0, 0, 0, 0],
    ]) {
      seen.push(((await once(client, 'data'))[0] as Buffer).toString('latin1'))
      client.write(Buffer.from(reply))
    }
    client.pipe(connect(secure, '127.0.0.1').on('error', () => {})).pipe(client)
  }
  const port = await listen(createTcpServer(client => void serve(client.on('error', () => {}))))
  t.equal(await sh(both, { all_proxy: `socks5h://u:p@127.0.0.1:${port}` }), bothHosts)
  t.strictSame(seen.slice(1), ['\x01\x01u\x01p', '\x05\x01\0\x03\x0foutside.example\x01\xbb'], 'it gets the password and the name')
})

t.test('a client that leaves TLS to its proxy is served', async t => {
  const get = (url: string) => `$RUN node -e "http.get(process.env.http_proxy, { path: '${url}' }, r => r.pipe(process.stdout))"`
  t.equal(await sh(get(`https://localhost:${secure}/`)), `localhost:${secure}\n`)
  t.equal(await sh(get('https://vault.virtual.consul/')), 'vault.virtual.consul\n', 'also in the mesh')
  t.match(await sh(get(`https://127.0.0.1:${secure}/`)), /does not match certificate/, 'the certificate is verified')
  const echo = await listen(createServer(({ url }, response) => response.end(url)))
  t.equal(await sh(get('https://outside.example/a'), { http_proxy: `http://127.0.0.1:${echo}` }), 'https://outside.example/a')
})

t.test('a call to another host keeps its Host header, and fails if that host does', needs('curl'), async t => {
  const echo = await listen(createServer(({ headers }, response) => response.end(headers.host)))
  const silent = await listen(createTcpServer(socket => socket.on('error', () => {}).once('data', () => socket.end())))
  const curl = (rest: string, env = {}) => sh(`$RUN curl -s --noproxy '' ${rest} 2>&1; echo " $?"`, env)
  t.equal(await curl(`-H 'Host: other.example' http://127.0.0.1:${echo}/`), 'other.example 0\n', 'the virtual host')
  t.match(await curl('http://127.0.0.1:1/'), /cannot connect to 127.0.0.1:1: .*ECONNREFUSED[^]* 5[256]\n$/, 'a refused connection')
  t.match(await curl(`http://127.0.0.1:${silent}/`), /^ 5[256]\n$/, 'a server that closes without a response')
  t.match(await curl('http://outside.example/', { http_proxy: 'http://127.0.0.1:1' }), / 5[256]\n$/, "a company's proxy that is down")
})

t.test('a background job outlives its script', needs('mkfifo'), async t => {
  const job = 'mkfifo go done; $RUN sh -c "(cat go >done) >/dev/null 2>&1 &" 2>&1; echo alive >go & timeout 60 cat done'
  t.match(await sh(job), /left processes in the background.*\nalive\n$/)
})

t.test('a Node program sees no new https_proxy, but its children do', async t => {
  const script = `const show = 'echo \${https_proxy:-none}'
    console.log(process.env.https_proxy ?? 'none')
    child_process.execSync(show, { stdio: 'inherit', env: { ...process.env } })
    child_process.spawn('sh', ['-c', show], { stdio: 'inherit' })`
  t.match(await sh('$RUN node -e "$SCRIPT"', { SCRIPT: script }), /^none\n(?:http:\/\/127.0.0.1:\d+\n){2}$/)
})

t.test('inherited descriptors pass through, and no others', needs('ls'), async t => {
  writeFileSync(join(cluster.directory, 'secret'), 'secret\n')
  t.equal(await sh("$RUN sh -c 'cat <&3 >&9' 3<secret 9>&1"), 'secret\n')
  t.equal(
    await sh("${RUN%% run *} lock --http-addr=$AGENT job 'cat <&3' 3<secret", { AGENT: `127.0.0.1:${cluster.ports.http}` }),
    'secret\n',
    'also under lock',
  )
  // Some builds of OpenSSL leave /dev/urandom open in every child of Node.
  const list = `sh -c 'find /proc/$$/fd -type l ! -lname /dev/urandom -printf "%f "; true'`
  for (const given of ['', '5</dev/null 8<secret'])
    t.equal(await sh(`$RUN ${list} ${given}`), await sh(`${list} ${given}`), given || 'none')
  t.equal(
    await sh(`$RUN $RUN ${list} 3<secret`),
    await sh(`${list} 3<secret`),
    'nor those of a preloaded module, such as the hook of another run',
  )
  const closing = start("exec $RUN sh -c 'exec 4>&-; read -r _' 4>&1 >/dev/null | (cat; echo closed)")
  await t.resolves(closing.shows(/closed/), 'a reader sees when the program closes one')
  closing.child.stdin.end()
  await closing.ended
})

t.test('so do both ends of the job server of make', needs('make'), async t => {
  writeFileSync(join(cluster.directory, 'Makefile'), 'all:\n\t+@$(RUN) $(MAKE) -s inner\ninner:\n\t@echo made\n')
  t.equal(await sh('make -s -j2'), 'made\n')
})

t.test('and the sockets of systemd', async t => {
  t.equal(await sh(`LISTEN_PID=$$ exec $RUN sh -c 'test $LISTEN_PID = $$ && echo own'`), 'own\n')
})

t.test('nohup protects the program', needs('script'), async t => {
  const output = await sh(`script -qec 'nohup $RUN sh -c "$SCRIPT" | cat' /dev/null`, {
    SCRIPT: 'kill -HUP $$; echo survived',
    SHELL: '/bin/sh',
  })
  t.match(output, /survived/)
})

t.test('the exit code 127 of a program gets no comment', async t => {
  t.equal(await sh("$RUN sh -c 'exit 127'; echo $?"), '127\n')
})

t.test('a program whose input is a pipe keeps its terminal, and gets each signal once', needs('script'), async t => {
  const script = `let count = 0
    process.on('SIGINT', () => console.log('interrupt ' + ++count))
    console.log(['pids', process.ppid, process.pid, ''].join(' '))
    new tty.ReadStream(fs.openSync('/dev/tty')).on('data', line => console.log('typed', String(line)))`
  const terminal = start(`exec script -qec 'trap : INT; $RUN node -e "$SCRIPT" </dev/null; read -r _' /dev/null`, {
    SCRIPT: script,
    SHELL: '/bin/sh',
  })
  t.teardown(() => terminal.child.kill('SIGKILL'))
  const [, run, program] = (await terminal.shows(/pids (\d+) (\d+) /)).map(Number) as [number, number, number]
  terminal.child.stdin.write('password\n')
  await t.resolves(terminal.shows(/typed password/), 'it reads from the terminal')
  const children = () => readFileSync(`/proc/${run}/task/${run}/children`, 'utf8').trim().split(' ')
  const before = await until('the program, its guard and the witness run', async () => children().length === 3 && children())
  terminal.child.stdin.write('\x03')
  await t.resolves(terminal.shows(/interrupt 1/), 'Ctrl-C')
  // Isthmus replaces the witness of its group when it has decided about the signal.
  await until('isthmus has handled it', async () => children().some(pid => !before.includes(pid)))
  terminal.child.stdin.write('again\n')
  t.notMatch((await terminal.shows(/[^]*typed again/))[0], /interrupt 2/, 'is not passed on as well')
  process.kill(run, 'SIGINT')
  await t.resolves(terminal.shows(/interrupt 2/), 'a signal to isthmus alone is passed on')
  process.kill(run, 'SIGKILL')
  await t.resolves(
    until('the program ends', async () => !isAlive(program)),
    'it does not outlive isthmus',
  )
})
