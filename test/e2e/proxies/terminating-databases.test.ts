// Real PostgreSQL, MySQL (or MariaDB) and Redis with their own clients, through a sidecar and a terminating gateway. Each runs at two addresses, and a CNAME moves
// from the first to the second. Runs for the programs that are on the PATH.
import { execFile, spawn } from 'node:child_process'
import { once } from 'node:events'
import { chmodSync, chownSync, copyFileSync, mkdirSync } from 'node:fs'
import { createServer } from 'node:net'
import { join } from 'node:path'
import { setTimeout as sleep } from 'node:timers/promises'
import t, { type Test } from 'tap'
import { which } from '../../../bench/machine/programs.ts'
import { freePorts } from '../../support/free-ports.ts'
import { Mint } from '../../support/mint.ts'
import { addPostgresToPath } from '../../support/needs.ts'
import { ownNow } from '../../support/own-time.ts'
import { call, ClusterProcess, until, within } from '../../support/processes.ts'
import { temporaryDirectory } from '../../support/temporary-directory.ts'
import { registerWeb } from '../../support/scenes/two-clusters.ts'
import { startZoneServer } from '../../support/network/zone-server.ts'
import { checkSpeed } from '../../support/speed.ts'

t.setTimeout(900_000)
const ttlS = 2
const hosts = { first: '127.0.0.1', second: '127.0.0.2' }
type Command = [program: string, ...args: string[]]

/** One server. Its folder has cert.pem and key.pem. */
interface Instance {
  label: string
  folder: string
  host: string
  port: number
  tlsPort: number
}

interface Database {
  name: string
  programs: string[]
  /** Run in turn; the last one is the server. */
  commands(instance: Instance): Command[]
  /** A client that reads statements from its input. With `ca` it demands TLS, and verifies the server. */
  client(host: string, port: number, ca?: string): Command
  /** Prints the label of the server. */
  labelQuery: string
  /** Prints a number that differs for each session. */
  sessionQuery: string
  /** Its TLS begins with the first byte, at a port of its own. */
  hasTlsPort?: true
}

addPostgresToPath()
const isMariadb = which('mariadbd') !== undefined

const databases: Database[] = [
  {
    name: 'postgres',
    programs: ['initdb', 'postgres', 'psql'],
    commands: ({ label, folder, host, port }) => [
      ['initdb', '-D', `${folder}/data`, '-U', 'app', '-A', 'trust', '--no-sync'],
      [
        'postgres',
        ...`-D ${folder}/data -h ${host} -p ${port} -k ${folder} -l -c cluster_name=${label}`.split(' '),
        ...`-c ssl_cert_file=${folder}/cert.pem -c ssl_key_file=${folder}/key.pem`.split(' '),
      ],
    ],
    client: (host, port, ca) => [
      'psql',
      '-XAt',
      `host=db.test hostaddr=${host} port=${port} user=app dbname=postgres ${ca ? `sslmode=verify-full sslrootcert=${ca}` : 'sslmode=disable'}`,
    ],
    labelQuery: 'show cluster_name;',
    sessionQuery: 'select pg_backend_pid();',
  },
  {
    name: 'mysql',
    programs: isMariadb ? ['mariadb-install-db', 'mariadb'] : ['mysqld', 'mysql'],
    commands: ({ label, folder, host, port }) => {
      // A server that starts deletes the temporary tables in its tmpdir, also those of another server.
      const data = ['--no-defaults', `--datadir=${folder}/data`, `--tmpdir=${folder}`]
      const flags = `--bind-address=${host} --port=${port} --socket=${folder}/socket --report-host=${label} --performance-schema=0 --ssl-cert=${folder}/cert.pem --ssl-key=${folder}/key.pem`
      return [
        isMariadb
          ? ['mariadb-install-db', ...data, '--auth-root-authentication-method=normal']
          : ['mysqld', ...data, '--initialize-insecure'],
        [isMariadb ? 'mariadbd' : 'mysqld', ...data, ...flags.split(' '), ...(isMariadb ? [] : ['--mysqlx=0'])],
      ]
    },
    client: (host, port, ca) => [
      isMariadb ? 'mariadb' : 'mysql',
      ...`--no-defaults -h ${host} -P ${port} -u root --batch --unbuffered --skip-column-names --skip-reconnect`.split(' '),
      ...(ca
        ? [`--ssl-ca=${ca}`, isMariadb ? '--ssl-verify-server-cert' : '--ssl-mode=VERIFY_CA']
        : [isMariadb ? '--skip-ssl' : '--ssl-mode=DISABLED']),
    ],
    labelQuery: 'select @@report_host;',
    sessionQuery: 'select connection_id();',
  },
  {
    name: 'redis',
    programs: ['redis-server', 'redis-cli'],
    commands: ({ label, folder, host, port, tlsPort }) => [
      [
        'redis-server',
        ...`--bind ${host} --port ${port} --tls-port ${tlsPort} --dir ${folder} --dbfilename ${label} --tls-auth-clients no`.split(' '),
        ...`--tls-cert-file ${folder}/cert.pem --tls-key-file ${folder}/key.pem`.split(' '),
      ],
    ],
    client: (host, port, ca) => ['redis-cli', '-h', host, '-p', String(port), ...(ca ? ['--tls', '--cacert', ca] : [])],
    labelQuery: 'config get dbfilename',
    sessionQuery: 'client id',
    hasTlsPort: true,
  },
]

/** PostgreSQL and MySQL refuse to run as root. */
const user = process.getuid?.() === 0 ? { uid: 65_534, gid: 65_534 } : undefined

/** Resolves with the last line of the output. Rejects if the program fails or complains. */
function run([program, ...args]: Command, input: string): Promise<string> {
  return new Promise((resolve, reject) => {
    const child = execFile(program, args, { timeout: 50_000 }, (error, stdout, stderr) =>
      error || stderr !== '' ? reject(new Error(`${program}: ${stderr || error?.message}`)) : resolve(stdout.trim().split('\n').at(-1)!),
    )
    child.stdin!.on('error', () => {}).end(`${input}\n`)
  })
}

/** A client that stays connected. */
function openSession(t: Test, [program, ...args]: Command) {
  const child = spawn(program, args)
  t.teardown(() => void child.kill('SIGKILL'))
  let output = ''
  for (const stream of [child.stdout, child.stderr]) stream.on('data', (chunk: Buffer) => (output += chunk.toString()))
  child.stdin.on('error', () => {})
  return async ({ labelQuery, sessionQuery }: Database) => {
    output = ''
    child.stdin.write(`${labelQuery}\n${sessionQuery}\n`)
    await until(`${program} answers`, async () => /^\d+\n/m.test(output) || child.exitCode !== null)
    return output
  }
}

async function startInstance(t: Test, database: Database, instance: Instance, files: Record<string, string>) {
  const { folder, host, port } = instance
  mkdirSync(folder)
  for (const [name, from] of Object.entries(files)) {
    copyFileSync(from, join(folder, name))
    chmodSync(join(folder, name), 0o600)
  }
  if (user) for (const name of ['', ...Object.keys(files)]) chownSync(join(folder, name), user.uid, user.gid)
  const commands = database.commands(instance)
  let log = ''
  const begin = ([program, ...args]: Command) => {
    const child = spawn(which(program)!, args, { ...user, cwd: folder, stdio: ['ignore', 'pipe', 'pipe'] })
    for (const stream of [child.stdout, child.stderr]) stream.on('data', (chunk: Buffer) => (log += chunk.toString()))
    const ended = once(child, 'exit')
    // SIGQUIT makes PostgreSQL end its sessions, too.
    const stop = () => (child.kill(program === 'postgres' ? 'SIGQUIT' : 'SIGKILL'), ended)
    t.teardown(stop)
    return { ended, stop }
  }
  for (const command of commands.slice(0, -1)) if ((await begin(command).ended)[0] !== 0) throw new Error(log)
  const server = begin(commands.at(-1)!)
  const answers = async () => (await run(database.client(host, port), database.labelQuery)) === instance.label
  await until(`${database.name} answers`, answers, 120_000, 250).catch((error: Error) =>
    Promise.reject(new Error(`${error.message}\n${log}`)),
  )
  return server
}

const hasSecondAddress = await new Promise<boolean>(resolve => {
  const server = createServer().on('error', () => resolve(false))
  server.listen(0, hosts.second, () => server.close(() => resolve(true)))
})

for (const database of databases) {
  const { name, labelQuery, hasTlsPort } = database
  const missing = database.programs.filter(each => which(each) === undefined).join(', ')
  const lack = missing ? `${missing} not on the PATH: ${name} was not tested` : !hasSecondAddress && `loopback has no ${hosts.second}`
  if (lack) process.stderr.write(`# SKIPPED: ${lack}\n`)

  t.test(`${name} behind a CNAME`, { skip: lack }, async t => {
    const mint = new Mint()
    const folder = temporaryDirectory('databases')
    chmodSync(folder, 0o755)
    const [cluster, zone] = await Promise.all([ClusterProcess.startInsecure('east'), startZoneServer()])
    t.teardown(async () => {
      await Promise.all([...cluster.proxies.values()].map(each => each.stop('SIGKILL')))
      await cluster.stop()
      zone.close()
    })
    const root = await mint.root('outside')
    // MariaDB's client compares the address that it dials.
    const leaf = await mint.leaf(root, { san: 'DNS:db.test,IP:127.0.0.1', bare: true })
    const files = { 'cert.pem': leaf.certPath, 'key.pem': leaf.keyPath }
    const [port, tlsPort, gatewayPort, ...local] = (await freePorts(6)) as [number, number, number, ...number[]]
    const [first] = await Promise.all(
      Object.entries(hosts).map(([label, host]) =>
        startInstance(t, database, { label, host, port, tlsPort, folder: join(folder, label) }, files),
      ),
    )

    const ways = [
      { Name: 'plain', Port: port, link: {}, ca: undefined },
      { Name: 'own-tls', Port: hasTlsPort ? tlsPort : port, link: {}, ca: root.certPath },
      ...(hasTlsPort ? [{ Name: 'gateway-tls', Port: tlsPort, link: { CAFile: root.certPath, SNI: 'db.test' }, ca: undefined }] : []),
    ]
    const clients = ways.map(({ ca }, i) => database.client('127.0.0.1', local[i]!, ca))
    const labels = () => Promise.all(clients.map(client => run(client, labelQuery)))
    const pointAt = (label: string) => {
      const addresses = Object.entries(hosts).map(([each, data]) => ({ name: `${each}.test`, type: 'A', data, ttl: 3600 }) as const)
      zone.records = [{ name: 'db.test', type: 'CNAME', data: `${label}.test`, ttl: ttlS }, ...addresses]
    }
    pointAt('first')
    const write = (entry: object) => cluster.api('PUT', '/v1/config', entry)
    for (const { Name, Port } of ways)
      await cluster.api('PUT', '/v1/catalog/register', { Node: 'outside', Address: 'db.test', Service: { Service: Name, Port } })
    await write({ Kind: 'terminating-gateway', Name: 'exit', Services: ways.map(({ Name, link }) => ({ Name, ...link })) })
    await registerWeb(
      cluster,
      ways.map(({ Name }, i) => ({ DestinationName: Name, LocalBindPort: local[i]! })),
    )
    const flags = ['--kind', 'terminating', '--name', 'exit', '--address', `127.0.0.1:${gatewayPort}`, '--dns-server', zone.address]
    await Promise.all([cluster.proxy('exit', 'gateway', ...flags), cluster.proxy('web', 'sidecar', '--for', 'web')])
    t.same(
      await until('the clients connect', labels),
      ways.map(() => 'first'),
    )

    const sessions = clients.map(client => openSession(t, client))
    const askSessions = () => Promise.all(sessions.map(ask => ask(database)))
    const before = await askSessions()
    t.match(
      before,
      ways.map(() => /^first\n\d+\n$/m),
    )
    pointAt('second')
    const movedMs = ownNow()
    let lastOldMs = 0
    // A client that fails ends the test.
    for (let beganMs = 0; (await labels()).includes('first') && beganMs < 30_000; beganMs = ownNow() - movedMs) lastOldMs = beganMs
    checkSpeed(t, 'new connections follow within the TTL', lastOldMs, ttlS * 1000 + 500)
    t.notOk((await labels()).includes('first'), 'new connections follow the name')
    // Longer than a sidecar keeps a tunnel to an endpoint that has left its plan.
    await sleep(11_000)
    t.same(await askSessions(), before, 'open sessions stay at the old server')
    await first!.stop()
    t.same(
      await labels(),
      ways.map(() => 'second'),
      'new clients do not notice the end of the old server',
    )

    await write({ Kind: 'service-intentions', Name: '*', Sources: [{ Name: 'web', Action: 'deny' }] })
    const isRefused = (client: Command) =>
      within(
        'a denied client ends',
        run(client, labelQuery).then(
          () => false,
          () => true,
        ),
      )
    await until('the intention applies', async () => (await Promise.all(clients.map(isRefused))).every(Boolean))
    t.match((await call(cluster.adminPort('exit'), '/metrics')).text, /isthmus_proxy_denials_total\{service="plain",caller="web"/)
    t.notMatch(
      cluster.proxies.get('exit')!.log(),
      /"level":"(?:warn|error)"(?!.*"reason":"denied")/,
      'only the denials are logged as warnings',
    )
  })
}
