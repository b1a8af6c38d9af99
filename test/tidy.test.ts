// The architecture, kept by a test: which folder may import what, and that nothing lies about that nobody uses.
import { execFileSync } from 'node:child_process'
import { readFileSync } from 'node:fs'
import { dirname, join, normalize } from 'node:path'
import t from 'tap'

interface Row {
  /** Folder or file this row is about; the longest match counts. */
  at: string
  /** Folders or files of src that it may import, besides itself. */
  src: string[]
  /** npm packages and node: modules. `node:*` is all of Node. */
  packages: string[]
  why: string
}

const everyMesh = ['src/lib', 'src/mesh']
const table: Row[] = [
  {
    at: 'src/lib',
    src: [],
    packages: ['node:*', 'pino', 'prom-client', 'zod', 'node-forge', 're2js', 'yaml'],
    why: 'the floor: knows nothing of meshes',
  },
  { at: 'src/agent/lib', src: ['src/lib'], packages: ['node:*'], why: 'like lib, but only the agent needs it; all its folders may' },
  { at: 'src/mesh', src: ['src/lib'], packages: ['zod', 're2js'], why: 'nouns and decisions: pure, no sockets, no timers, no node:' },
  {
    at: 'src/wire',
    src: everyMesh,
    packages: ['node:*', 'zod', '@grpc/grpc-js', '@bufbuild/protobuf', 'dns-packet', 'lru-cache'],
    why: 'formats that cross a process',
  },
  { at: 'src/checks', src: everyMesh, packages: ['node:*'], why: 'health checks, for agents and for agentless proxies' },
  { at: 'src/api-client', src: [...everyMesh, 'src/wire'], packages: ['node:*'], why: "clients of the agent's HTTP API" },
  {
    at: 'src/registration',
    src: [...everyMesh, 'src/wire', 'src/api-client', 'src/checks', 'src/proxy/control/cache.ts'],
    packages: ['node:*'],
    why: 'registers the service of a proxy, for commands and in-process',
  },
  { at: 'src/agent/state/store', src: everyMesh, packages: ['node:*', 'lmdb'], why: 'the durable map; knows no tables' },
  {
    at: 'src/agent/state/store/etcd',
    src: [...everyMesh, 'src/wire', 'src/agent/state/store'],
    packages: ['node:*', '@grpc/grpc-js'],
    why: 'its engine for several servers',
  },
  {
    at: 'src/agent/state/catalog',
    src: [...everyMesh, 'src/agent/state/store'],
    packages: ['node:*', 'zod'],
    why: 'tables and writes over the store',
  },
  {
    at: 'src/agent/state/audit',
    src: [...everyMesh, 'src/wire', 'src/agent/state/store', 'src/agent/state/catalog/keys.ts'],
    packages: ['node:*', 'zod'],
    why: 'sees transactions, and none of their writers',
  },
  {
    at: 'src/agent/state/backup',
    src: [...everyMesh, 'src/agent/state/store', 'src/agent/state/catalog'],
    packages: ['node:*', 'zod', 'tar-stream'],
    why: 'archives and restores',
  },
  {
    at: 'src/agent/state/kv',
    src: [...everyMesh, 'src/agent/state/store', 'src/agent/state/catalog'],
    packages: ['node:*'],
    why: 'keys, sessions and transactions',
  },
  {
    at: 'src/agent/nodes/agentless',
    src: [...everyMesh, 'src/agent/state/store', 'src/agent/state/catalog', 'src/agent/nodes/servers'],
    packages: ['node:*', 'zod'],
    why: 'the nodes of proxies without an agent',
  },
  {
    at: 'src/agent/operations/observed',
    src: [...everyMesh, 'src/wire', 'src/agent/state/store', 'src/agent/state/catalog', 'src/agent/operations/diagnostics/problems.ts'],
    packages: ['zod'],
    why: 'the callers that sidecars have seen, in the store',
  },
  {
    at: 'src/agent/identity/acl',
    src: [
      ...everyMesh,
      'src/wire/jwt/jwt-verifier.ts',
      'src/wire/jwt/key-refresher.ts',
      'src/agent/state/store',
      'src/agent/state/catalog',
      'src/agent/state/audit/redact.ts',
    ],
    packages: ['node:*', 'zod'],
    why: 'tokens, and what they may do',
  },
  {
    at: 'src/agent/nodes/servers',
    src: [...everyMesh, 'src/agent/state/store', 'src/agent/state/catalog'],
    packages: ['node:*', 'zod'],
    why: 'the servers of one cluster, and which of them leads',
  },
  {
    at: 'src/agent/nodes/local',
    src: [...everyMesh, 'src/agent/state/store', 'src/agent/state/catalog', 'src/checks'],
    packages: ['node:*'],
    why: 'the services and checks of this host',
  },
  {
    at: 'src/agent/identity/ca',
    src: [...everyMesh, 'src/agent/state/store', 'src/agent/state/catalog'],
    packages: ['node:*', 'node-forge', 'zod'],
    why: 'identity',
  },
  {
    at: 'src/agent/mesh/peering',
    src: [...everyMesh, 'src/wire', 'src/agent/state/store', 'src/agent/state/catalog', 'src/agent/identity/ca', 'src/agent/nodes/servers'],
    packages: ['node:*', '@grpc/grpc-js', '@bufbuild/protobuf', 'lru-cache', 'zod'],
    why: 'what clusters tell each other',
  },
  {
    at: 'src/agent/mesh/sharing',
    src: [...everyMesh, 'src/wire', 'src/agent/state/catalog'],
    packages: ['zod'],
    why: 'lists, revokes and expires shares, and compares access; knows no HTTP',
  },
  {
    at: 'src/agent/operations/apps',
    src: [...everyMesh, 'src/wire', 'src/agent/nodes/local', 'src/agent/identity/acl', 'src/agent/mesh/sharing/apps.ts'],
    packages: ['node:*'],
    why: 'the apps and imported ports of this host; knows no HTTP',
  },
  {
    at: 'src/agent/operations/apply',
    src: [
      ...everyMesh,
      'src/wire',
      'src/agent/operations/apps',
      'src/agent/mesh/sharing/share-request.ts',
      'src/agent/operations/diagnostics/file-problems.ts',
    ],
    packages: ['node:*', 'zod'],
    why: "the files of `isthmus apply`: a client of the agent's own API",
  },
  {
    at: 'src/agent/mesh/snapshots',
    src: [...everyMesh, 'src/wire', 'src/agent/state/catalog'],
    packages: ['node:*'],
    why: 'what a proxy is told',
  },
  {
    at: 'src/agent/mesh/traffic',
    src: [...everyMesh, 'src/wire', 'src/agent/state/catalog', 'src/agent/nodes/servers', 'src/agent/nodes/agentless'],
    packages: ['node:*', 'lru-cache'],
    why: 'what proxies report, in memory: knows no store',
  },
  {
    at: 'src/agent/operations/diagnostics',
    src: [
      ...everyMesh,
      'src/agent/mesh/traffic',
      'src/wire',
      'src/agent/state/catalog',
      'src/agent/nodes/servers',
      'src/agent/nodes/agentless',
      'src/agent/state/backup/backup-status.ts',
      'src/agent/identity/ca/condition.ts',
      'src/agent/mesh/sharing',
      'src/agent/mesh/peering/guest-certificates.ts',
    ],
    packages: ['node:*', 'lru-cache'],
    why: 'finds problems in the catalog and in the reports of proxies',
  },
  {
    at: 'src/agent/operations/access',
    src: [
      ...everyMesh,
      'src/wire',
      'src/agent/state/catalog',
      'src/agent/state/audit',
      'src/agent/nodes/agentless',
      'src/agent/identity',
      'src/agent/mesh',
      'src/agent/operations',
    ],
    packages: ['node:*'],
    why: 'changes access, and reports the effect; knows no HTTP',
  },
  {
    at: 'src/agent/operations/drain',
    src: [...everyMesh, 'src/wire', 'src/agent/state/catalog', 'src/agent/mesh/snapshots', 'src/agent/mesh/traffic'],
    packages: [],
    why: 'reads the catalog and the reports of proxies',
  },
  {
    at: 'src/agent/operations/notify',
    src: [...everyMesh, 'src/agent/state/store', 'src/agent/state/catalog', 'src/agent/nodes/servers', 'src/wire'],
    packages: ['node:*'],
    why: 'posts the problems that others find',
  },
  {
    at: 'src/agent/apis/http',
    src: [
      ...everyMesh,
      'src/wire',
      'src/agent/state/catalog',
      'src/agent/identity/acl',
      'src/agent/nodes/local',
      'src/agent/identity/ca',
      'src/agent/mesh/members',
      'src/agent/mesh/peering',
      'src/agent/nodes/servers',
      'src/agent/mesh/sharing',
      'src/agent/mesh/snapshots',
      'src/agent/mesh/traffic',
      'src/agent/operations/diagnostics',
      'src/agent/nodes/agentless',
      'src/agent/state/audit',
      'src/agent/operations/apps',
      'src/agent/operations/apply',
      'src/agent/state/backup',
      'src/agent/state/kv',
      'src/agent/operations/observed',
      'src/agent/operations/access',
      'src/agent/operations/drain',
    ],
    packages: ['node:*', 'find-my-way', 'zod', 'prom-client'],
    why: 'a server: does not know the other servers, nor the store',
  },
  {
    at: 'src/agent/mesh/dns',
    src: [...everyMesh, 'src/wire', 'src/agent/state/catalog', 'src/agent/identity/acl/resolver.ts', 'src/agent/config'],
    packages: ['node:*', 'dns-packet', 'lru-cache'],
    why: 'a server',
  },
  {
    at: 'src/agent/apis/grpc',
    src: [...everyMesh, 'src/wire', 'src/agent/identity/ca', 'src/agent/mesh/peering'],
    packages: ['node:*', '@grpc/grpc-js'],
    why: 'a server',
  },
  {
    at: 'src/agent/apis/xds',
    src: [...everyMesh, 'src/wire', 'src/proxy/control', 'src/api-client/internal-client.ts'],
    packages: ['node:*', '@grpc/grpc-js', 'lru-cache'],
    why: 'stands in for Envoys as a client of the API, with the code by which a proxy follows its agent',
  },
  {
    at: 'src/agent/mesh/members',
    src: [
      ...everyMesh,
      'src/wire',
      'src/agent/state/store',
      'src/agent/state/catalog',
      'src/agent/identity/ca',
      'src/agent/identity/acl',
      'src/agent/nodes/servers',
    ],
    packages: ['node:*', 'zod'],
    why: 'a server: for the agents of other hosts',
  },
  {
    at: 'src/agent/client',
    src: [
      ...everyMesh,
      'src/wire',
      'src/agent/state/store/store.ts',
      'src/agent/state/catalog',
      'src/agent/identity/acl',
      'src/agent/nodes/local',
      'src/agent/mesh/dns',
    ],
    packages: ['node:*', 'lru-cache', 'zod'],
    why: 'an agent on another host: what it asks its servers for',
  },
  {
    at: 'src/agent/config',
    src: [
      ...everyMesh,
      'src/wire/cluster/node-link.ts',
      'src/agent/identity/ca/configuration.ts',
      'src/agent/identity/ca/issuer-sources.ts',
    ],
    packages: ['node:*', 'zod'],
    why: 'what the operator wrote, in any of its languages, and what its keys mean',
  },
  { at: 'src/agent', src: [...everyMesh, 'src/wire', 'src/agent'], packages: ['node:*'], why: 'the wiring of servers and client agents' },
  {
    at: 'src/proxy/io',
    src: ['src/lib', 'src/mesh/balance/fair-share.ts'],
    packages: ['node:*'],
    why: 'buffers, writers and timers of the codecs: knows no protocol',
  },
  { at: 'src/proxy/link', src: ['src/lib'], packages: [], why: 'round-trip time, liveness and window sizes: knows no framing' },
  {
    at: 'src/proxy/http1',
    src: [...everyMesh, 'src/proxy/io'],
    packages: ['node:*'],
    why: 'the codec and one connection: the hot path',
  },
  {
    at: 'src/proxy/mux',
    src: ['src/lib', 'src/proxy/io', 'src/proxy/link'],
    packages: ['node:*'],
    why: 'streams over one connection: knows no HTTP and no plan',
  },
  {
    at: 'src/proxy/http2/wire',
    src: ['src/lib', 'src/proxy/io', 'src/proxy/link'],
    packages: ['node:*'],
    why: 'frames, header compression, flow control: knows no message and no plan',
  },
  {
    at: 'src/proxy/http2',
    src: [...everyMesh, 'src/proxy/http1', 'src/proxy/io', 'src/proxy/link'],
    packages: ['node:*'],
    why: 'the same for HTTP/2; refusals, outcomes and deadlines are those of http1',
  },
  {
    at: 'src/proxy',
    src: [...everyMesh, 'src/wire', 'src/proxy', 'src/api-client/internal-client.ts'],
    packages: ['node:*', 'node-forge', 'http-proxy', 'lru-cache', 'prom-client', 'zod'],
    why: 'data plane; never the agent',
  },
  {
    at: 'src/kubernetes',
    src: [...everyMesh, 'src/wire', 'src/agent'],
    packages: ['node:*', 'zod', 'lru-cache'],
    why: 'the injector and the controllers, which only the program loads',
  },
  {
    at: 'src/kubernetes/pod',
    src: [
      ...everyMesh,
      'src/proxy',
      'src/api-client',
      'src/registration',
      'src/checks',
      'src/wire/proxies/observed.ts',
      'src/kubernetes/conventions.ts',
      'src/kubernetes/api/objects.ts',
    ],
    packages: ['node:*', 'zod'],
    why: 'the proxy of a pod: never calls the Kubernetes API',
  },
  {
    at: 'src/cli',
    src: ['src'],
    packages: ['node:*', 'commander', 'zod'],
    why: 'the only place, with index.ts, that sees both planes',
  },
  {
    at: 'src/in-process',
    src: [...everyMesh, 'src/proxy', 'src/api-client', 'src/registration'],
    packages: ['node:*', 'undici'],
    why: 'the data plane inside an app; finds its agent and registers as a command does',
  },
  {
    at: 'src/ui',
    src: [
      'src/mesh',
      'src/wire/api',
      'src/wire/views/ui-views.ts',
      'src/wire/sharing/apps.ts',
      'src/wire/views/audit.ts',
      'src/wire/sharing/shares.ts',
      'src/wire/sharing/guests.ts',
      'src/wire/views/field-names.ts',
      'src/wire/sharing/imports.ts',
      'src/wire/sharing/import-requests.ts',
      'src/wire/sharing/invitation.ts',
      'src/wire/views/status.ts',
      'src/wire/sharing/access-report.ts',
    ],
    packages: ['preact', '@dagrejs/dagre'],
    why: 'runs in a browser: shows what the agent has decided',
  },
  { at: 'src/index.ts', src: ['src'], packages: [], why: 'the public face' },
]

const tracked = execFileSync('git', ['ls-files', '--cached', '--others', '--exclude-standard'], { encoding: 'utf8' })
  .split('\n')
  .filter(path => path !== '')
const sources = tracked.filter(path => /\.(?:tsx?|js)$/.test(path) && !path.startsWith('test/golden/') && readable(path))
const generated = (path: string) => path.startsWith('src/wire/gen/')

function readable(path: string): boolean {
  try {
    readFileSync(path)
    return true
  } catch {
    return false // deleted, not yet committed
  }
}

/** Every module that a file names, with relative ones resolved to paths from the root. */
function importsOf(path: string): string[] {
  const text = readFileSync(path, 'utf8')
  const found = text.matchAll(
    /(?:^|\n)\s*(?:import|export)\b[^'"\n;]*?(?:\{[^}]*\}[^'"\n;]*?)?from\s*['"]([^'"]+)['"]|\bimport\(\s*['"]([^'"]+)['"]\s*\)|(?:^|\n)import\s+['"]([^'"]+)['"]/g,
  )
  return [...found]
    .map(match => (match[1] ?? match[2] ?? match[3])!)
    .map(name => (name.startsWith('.') ? normalize(join(dirname(path), name)) : name))
}

function packageOf(name: string): string {
  return name
    .split('/')
    .slice(0, name.startsWith('@') ? 2 : 1)
    .join('/')
}

const within = (path: string, folder: string) => path === folder || path.startsWith(`${folder}/`)

t.test('each folder imports only what its row in the table allows', t => {
  for (const path of sources.filter(each => each.startsWith('src/') && !generated(each))) {
    const row = table.filter(each => within(path, each.at)).sort((a, b) => b.at.length - a.at.length)[0]
    if (!row) {
      t.fail(`${path} is in no row of the table`)
      continue
    }
    for (const name of importsOf(path)) {
      const allowed = name.startsWith('src/')
        ? [row.at, ...row.src, ...(within(path, 'src/agent') ? ['src/agent/lib'] : [])].some(folder => within(name, folder))
        : row.packages.includes(name.startsWith('node:') ? 'node:*' : packageOf(name)) || row.packages.includes(name)
      if (!allowed) t.fail(`${path} imports ${name}, which ${row.at} (${row.why}) must not`)
    }
  }
  t.pass(`${table.length} rows`)
  t.end()
})

/** The subfolders of a folder, lowest first: each imports only those before it. `.` stands for the files beside them. */
const layers = {
  'src/mesh':
    'names filter config match catalog routing revocation sharing acl peering snapshot failures telemetry diagnostics apply balance authorization plan edge validation envoy explain access',
  'src/agent': 'lib state nodes identity config mesh operations client apis wiring .',
  'src/agent/state': 'store catalog audit backup kv',
  'src/agent/nodes': 'local servers agentless',
  'src/agent/identity': 'acl ca',
  'src/agent/mesh': 'dns peering members sharing snapshots traffic',
  'src/agent/operations': 'apps diagnostics observed apply access notify drain',
  'src/agent/apis': 'tls grpc xds http',
  'src/agent/wiring': 'self telemetry data cluster partitions listeners .',
  'src/proxy':
    'link keys io mux sockets http1 telemetry http2 identity upstream control quotas outbound inbound terminating gateway edge by-name capture . shared',
}

for (const [folder, list] of Object.entries(layers)) {
  t.test(`imports within ${folder} point one way`, t => {
    const order = list.split(' ')
    const layerOf = (path: string) => order.indexOf(dirname(path).split('/')[folder.split('/').length] ?? '.')
    const files = sources.filter(path => within(path, folder))
    t.same(
      files.filter(path => layerOf(path) < 0),
      [],
      'each file is in a layer',
    )
    const upward = files.flatMap(path =>
      importsOf(path)
        .filter(name => within(name, folder) && layerOf(name) > layerOf(path))
        .map(name => `${path} imports ${name}`),
    )
    t.same(upward, [], 'no file imports a higher layer')
    t.end()
  })
}

t.test('the web UI takes only types, and the causes of ejections and holds, from src/mesh, and makes no markup of text', t => {
  const forbidden =
    /^import (?!type )[^']*'[./]+\/mesh\/(?!failures\/avoidance\.ts|peering\/(?:hold|partner-meta)\.ts)|innerHTML|insertAdjacentHTML/im
  t.same(
    sources.filter(path => within(path, 'src/ui') && forbidden.test(readFileSync(path, 'utf8'))),
    [],
  )
  t.end()
})

t.test('internal errors are logged with their stack, by logInternalError', t => {
  const logsOwn = (path: string) => /['`]internal error (?:while|in) /.test(readFileSync(path, 'utf8'))
  t.same(
    sources.filter(path => within(path, 'src') && logsOwn(path)),
    ['src/lib/internal-error.ts'],
  )
  t.end()
})

t.test('TLS connections are opened by connectTls', t => {
  const opensOwn = /\b(?:tls|nodeTls\(\))\.connect\(|^import \{[^}]*\bconnect\b[^}]*\} from 'node:tls'/m
  t.same(sources.filter(path => within(path, 'src') && opensOwn.test(readFileSync(path, 'utf8'))).sort(), ['src/lib/tls/connect-tls.ts'])
  t.end()
})

t.test('tests that read /proc can do without it, as on macOS', t => {
  const lacksGuard = (text: string) =>
    /['`]\/proc\//.test(text) && !/needsProc|needsLinux|withoutProc|process\.platform|\} catch/.test(text)
  t.same(
    sources.filter(path => path.endsWith('.test.ts') && lacksGuard(readFileSync(path, 'utf8'))),
    [],
  )
  t.end()
})

t.test('property tests are seeded', t => {
  const importsDirectly = (path: string) => /^import .* from 'fast-check'$/m.test(readFileSync(path, 'utf8'))
  t.same(
    sources.filter(path => within(path, 'test') && importsDirectly(path)),
    ['test/support/fast-check.ts'],
  )
  t.end()
})

t.test('tests get their directories from temporaryDirectory', t => {
  const makesOwn = (path: string) => /mkdtemp(?:Sync)?\(join\(tmpdir/.test(readFileSync(path, 'utf8'))
  // The campaign keeps its directory after a violation.
  t.same(sources.filter(path => within(path, 'test') && makesOwn(path)).sort(), [
    'test/campaign/journal.ts',
    'test/support/temporary-directory.ts',
  ])
  t.end()
})

t.test('every source file is reached from an entry', t => {
  const entries = sources.filter(
    path =>
      [
        'src/index.ts',
        'src/cli/launcher.ts',
        'src/cli/main.ts',
        'src/cli/commands/diagnostics/load/arrivals-thread.ts',
        'src/cli/commands/up/supervisor-main.ts',
        'src/in-process/register.ts',
        'src/in-process/child-hook.ts',
        'src/in-process/mesh.ts',
        'src/in-process/real-time.ts',
        // Loaded by scripts/docs.js.
        'src/kubernetes/resources/definitions.ts',
        'src/ui/main.tsx',
        'src/ui/live/worker.ts',
      ].includes(path) || /^(?:bench|certs|examples|scripts)\//.test(path),
  )
  const reached = new Set<string>()
  const visit = (path: string) => {
    if (reached.has(path) || !sources.includes(path)) return
    reached.add(path)
    for (const name of importsOf(path)) visit(name)
  }
  entries.forEach(visit)
  t.same(
    sources.filter(path => path.startsWith('src/') && !generated(path) && !reached.has(path)),
    [],
    'nothing is left over',
  )
  t.end()
})

t.test('every file opens with a comment that says what it is', t => {
  const silent = sources.filter(path => !generated(path) && !/^(?:#![^\n]*\n)?\s*(?:\/\*\*?|\/\/)\s*\S/.test(readFileSync(path, 'utf8')))
  t.same(silent, [])
  t.end()
})

t.test('test/ has the folders of src/', t => {
  const folderOf = (path: string) => dirname(path).split('/').slice(1).join('/')
  const inSource = new Set(sources.filter(path => path.startsWith('src/')).map(folderOf))
  const inTest = new Set(sources.filter(path => /^test\/(?:lib|mesh|wire|agent|proxy|cli|in-process)\//.test(path)).map(folderOf))
  // Each simulation has a folder of its own.
  t.same(
    [...inTest].filter(folder => !inSource.has(folder)),
    ['agent/mesh/peering/simulation', 'proxy/link/simulation'],
  )
  t.end()
})

t.test('every dependency is imported by someone, and everyone imports what is declared', t => {
  const manifest = JSON.parse(readFileSync('package.json', 'utf8')) as Record<'dependencies' | 'devDependencies', Record<string, string>>
  const used = (paths: string[]) =>
    new Set(
      paths
        .flatMap(importsOf)
        .filter(name => !name.startsWith('node:'))
        .map(packageOf),
    )
  const inSource = used(sources.filter(path => path.startsWith('src/')))
  t.same(
    Object.keys(manifest.dependencies).filter(name => !inSource.has(name)),
    [],
    'no dependency that src does not use',
  )
  // What is run as a program rather than imported.
  const programs = new Set([
    '@bufbuild/buf',
    '@jazzer.js/core',
    'c8',
    'ts-proto',
    'oxfmt',
    'oxlint',
    'oxlint-tsgolint',
    'typescript',
    'tap',
  ])
  // The styles of the web UI name its font, the build reads Envoy's API from a package, and a test's server requires Express.
  const everywhere = used(sources).add('@fontsource-variable/inter').add('@grpc/grpc-js-xds').add('express')
  const spare = Object.keys(manifest.devDependencies).filter(
    // CycloneDX's validator loads the formats of ajv as optional peer dependencies.
    name => !programs.has(name) && !everywhere.has(name) && !/^(?:@types\/|ajv-formats)/.test(name),
  )
  t.same(spare, [], 'no development dependency that nothing uses')
  // The package itself is what an embedder imports.
  const declared = new Set(['isthmus', ...Object.keys(manifest.dependencies), ...Object.keys(manifest.devDependencies)])
  t.same(
    [...everywhere].filter(name => !declared.has(name) && !/^(?:src|test|bench|certs|examples|scripts|dist)$/.test(name)),
    [],
    'nothing undeclared is imported',
  )
  t.end()
})

t.test("only one folder uses Node's internals", t => {
  const internal = /\b(?:_handle|_readableState|_writableState|_peername|streamHandleOf|streamBinding|process\.binding|latin1Slice)\b/
  const others = sources.filter(path => path.startsWith('src/') && !path.startsWith('src/lib/node-internals/'))
  t.same(
    others.filter(path => internal.test(readFileSync(path, 'utf8'))),
    [],
  )
  t.end()
})

t.test('no private key is committed outside test/golden', t => {
  const marker = new RegExp(`-----BEGIN (?:[A-Z]+ )?PRIVATE KEY-{5}\\s*[A-Za-z0-9+/]{40}`)
  const leaking = tracked.filter(path => !path.startsWith('test/golden/') && readable(path) && marker.test(readFileSync(path, 'latin1')))
  t.same(leaking, [])
  t.end()
})

t.test('no file or folder has a name without a subject', t => {
  t.same(
    tracked.filter(
      path =>
        /(?:^|\/)(?:utils?|helpers?|common|types|manager)(?:\.ts|\/)/.test(path) &&
        path.startsWith('src/') &&
        !generated(path) &&
        !path.startsWith('src/wire/proto/'),
    ),
    [],
  )
  t.end()
})

t.test('comments and pages cite only files that a reader of the repository can open', t => {
  const mayBeCited = tracked.filter(readable)
  const exists = (name: string) => mayBeCited.some(path => path === name || path.endsWith(`/${name}`))
  const comment = /\/\*[\s\S]*?\*\/|(?:^|\s)\/\/ [^\n]*/g
  const missing = mayBeCited
    .filter(path => /\.(?:tsx?|js|md)$/.test(path) && path !== 'CHANGELOG.md' && !path.startsWith('test/golden/') && !generated(path))
    .flatMap(path => {
      const text = readFileSync(path, 'utf8')
      const prose = path.endsWith('.md') ? text : (text.match(comment) ?? []).join('\n')
      const files = [...prose.matchAll(/(?<![\w./*{}-])(?:\.{1,2}\/)*([\w][\w./-]*\.(?:ts|md))\b/g)].map(match => match[1]!)
      const pages = [...prose.matchAll(/\b(?:DESIGN|FAULTS)\b|\bspec\/[\w-]+/g)].map(match => match[0])
      return [...files.filter(name => !exists(name)), ...pages].map(name => `${path}: ${name}`)
    })
  t.same([...new Set(missing)], [])
  t.end()
})
