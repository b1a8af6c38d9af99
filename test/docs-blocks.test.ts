// Every block of commands in README.md and docs/ runs here as a reader would paste it. A page is one shell in a directory of its own:
// - `sh` runs. Where no block of the page starts an agent, `isthmus dev` runs beside it.
// - `text` right after it is what it prints, line by line; `...` stands for anything. If the block ends with `&`, the page waits for its first line.
// - `hcl`, `yaml` or `json` after a line such as `# web.hcl` or `// web.json` is that file; `ts` is a program, and runs.
// - `<!-- on HOST -->` above a block runs it on that host of one of the `networks` below. Hosts are network namespaces.
// - The blocks of all pages on `vendor` and `customer` share one run of the first tutorial, before its last section.
// - `<!-- not run: REASON -->` above a block leaves it out.
// README.md and the tutorials run in an interactive zsh, the default shell of macOS, if it is installed. Other pages run in bash.
// If a guide has an `sh` block without a host, all its blocks without a host run only in a deep run, or if the page is named.
// Ports are replaced by free ones, the same number by the same one all over the page.
import { spawn, spawnSync } from 'node:child_process'
import { chmodSync, closeSync, mkdirSync, openSync, readdirSync, readFileSync, symlinkSync, writeFileSync } from 'node:fs'
import { join, resolve } from 'node:path'
import { transformSync } from 'esbuild'
import t, { type Test } from 'tap'
import { onlyDeep } from './support/deep.ts'
import { freePorts } from './support/free-ports.ts'
import { needsProgram } from './support/needs.ts'
import { cliPath, start, until, type Running } from './support/processes.ts'
import { temporaryDirectory } from './support/temporary-directory.ts'

interface Block {
  page: string
  language: string
  line: number
  text: string
  /** Of the comment above it. */
  host?: string
  reason?: string
  /** True for the output of a command that runs in the background. */
  isAwaited: boolean
}

/** Pages may be named, to try only these. */
const named = process.argv.slice(2)
const pages =
  named.length > 0
    ? named
    : [
        'README.md',
        ...readdirSync('docs')
          .filter(name => name.endsWith('.md'))
          .map(name => join('docs', name)),
      ]
const files = new Set(['hcl', 'yaml', 'json'])
const known = new Set(['sh', 'text', 'ts', ...files])
const firstTutorial = 'docs/first-share.md'
/** For a whole page. */
const patienceMs = 150_000

t.setTimeout(900_000)
t.jobs = 2

/** Each page has its own process group, which the runner's signal does not reach. */
const runningGroups = new Set<number>()
process.once('SIGTERM', () => {
  for (const group of runningGroups) end(group, 'SIGKILL')
  process.exit(1)
})

const tutorials = /^## Tutorials\n[^#]+/m.exec(readFileSync('docs/README.md', 'utf8'))![0].match(/[\w-]+\.md/g)!
const withoutZsh = needsProgram('zsh')
const firstPages = new Set(['README.md', ...tutorials.map(name => join('docs', name))])
if (withoutZsh) t.pass('README.md and the tutorials run in zsh', { skip: withoutZsh })

/** Returns the command that runs a file written by `asScript`. zsh applies the syntax of its prompt only to standard input. */
function shellCommand(page: string, file: string): string {
  if (withoutZsh || !firstPages.has(page)) return `bash ${file}`
  // These options keep prompts out of the log, and background jobs in the page's process group at normal priority.
  return `env PS1= PS2= zsh -fis +o promptsp +o promptcr +o monitor +o bgnice < ${file}`
}

/** The braces keep commands from reading the script as their input, and make an interactive shell stop at an error in an expansion. */
const asScript = (commands: string) => `{\nset -e\n${commands}} < /dev/null\n`

const placeOf = ({ page, line }: Block) => `${page}:${line}`

function blocksOf(page: string, markdown = readFileSync(page, 'utf8')): Block[] {
  const blocks: Block[] = []
  let open: { block: Block; indent: string } | undefined
  let above = ''
  markdown.split('\n').forEach((line, i) => {
    const fence = /^(\s*)```(\S*)/.exec(line)
    if (open && fence) {
      blocks.push(open.block)
      open = undefined
    } else if (open) open.block.text += `${line.slice(open.indent.length)}\n`
    else if (fence) {
      const host = /^<!-- on (\S+) -->$/.exec(above)?.[1] ?? (fence[2] === 'text' ? blocks.at(-1)?.host : undefined)
      const reason = /^<!-- not run: (.+) -->$/.exec(above)?.[1]
      const isAwaited = fence[2] === 'text' && blocks.at(-1)?.text.endsWith('&\n') === true
      const block = { page, language: fence[2]!, line: i + 1, text: '', isAwaited, ...(host && { host }), ...(reason && { reason }) }
      open = { block, indent: fence[1]! }
    }
    if (line.trim() !== '') above = line.trim()
  })
  return blocks
}

/** The ports of a page by the free ones that stand for them. */
class Ports {
  readonly #free = new Map<string, string>()

  /** What stands in an address, behind `port`, or where a configuration names a port. */
  static readonly #port = /(?<![\d.])(?:[789]\d{3}|[12]\d{4})(?![\d.]*\d)/g

  async take(texts: string[], taken: ReadonlyMap<string, string>): Promise<this> {
    for (const [port, real] of taken) this.#free.set(port, real)
    const named = [...new Set(texts.flatMap(text => text.match(Ports.#port) ?? []))].filter(port => !this.#free.has(port))
    const free = await freePorts(Math.max(1, named.length))
    named.sort((a, b) => Number(a) - Number(b)).forEach((port, i) => this.#free.set(port, String(free[i])))
    return this
  }

  replace(text: string): string {
    return text.replace(Ports.#port, port => this.#free.get(port) ?? port)
  }
}

/** A page must not install units on this machine, so `up` runs with --foreground, and returns when it serves, as it does under systemd. */
const launcher = `#!/bin/sh
[ "$1" = up ] || exec "${process.execPath}" "${cliPath}" "$@"
"${process.execPath}" "${cliPath}" "$@" --foreground > "$HOME/up.log" 2>&1 &
until grep -qs '^Next' "$HOME/up.log" || ! kill -0 $!; do sleep 0.2; done
cat "$HOME/up.log"
kill -0 $!
`

/** A directory with `isthmus` in its PATH and as a package. */
function directory(): { home: string; env: NodeJS.ProcessEnv } {
  const home = temporaryDirectory('docs')
  mkdirSync(join(home, 'bin'))
  writeFileSync(join(home, 'bin', 'isthmus'), launcher)
  chmodSync(join(home, 'bin', 'isthmus'), 0o755)
  mkdirSync(join(home, 'node_modules'))
  symlinkSync(resolve('.'), join(home, 'node_modules', 'isthmus'))
  return { home, env: { ...process.env, HOME: home, PATH: `${join(home, 'bin')}:${process.env.PATH}` } }
}

/** What a block is to the shell: commands, or the file that it shows. */
function asCommands({ language, text, line }: Block): string {
  if (language === 'sh') return text
  if (language === 'text') return ''
  if (language === 'ts')
    return `cat > program-${line}.mjs <<'END'\n${transformSync(text, { loader: 'ts' }).code}END\nnode program-${line}.mjs\n`
  const name = /^(?:#|\/\/) (\S+\.(?:hcl|ya?ml|json))\n/.exec(text)
  if (!name) throw new Error(`the file at line ${line} begins with no comment that names it`)
  return `cat > ${name[1]} <<'END'\n${language === 'json' ? text.slice(name[0].length) : text}END\n`
}

/** Waits for the output of a background job, as a reader does. Its later output stays out of that of other blocks. */
function awaited(commands: string, output: Block | undefined): string {
  if (!output?.isAwaited) return commands
  const [log, line] = [`job-${output.line}.log`, output.text.split(/\.\.\.|\n/)[0]]
  return `{\n${commands}} > ${log} 2>&1\nuntil grep -qF '${line}' ${log}; do sleep 0.2; done\ncat ${log}\n`
}

/** Runs the blocks one after another in one shell, ends with all that they started, and compares what they printed. */
async function shell(t: Test, page: string, blocks: Block[], home: string, env: NodeJS.ProcessEnv, hostsSetUp = ''): Promise<void> {
  const script = blocks.map((block, i) => `echo "@@ ${placeOf(block)}"\n${awaited(asCommands(block), blocks[i + 1])}`).join('')
  writeFileSync(join(home, 'page.sh'), asScript(`set -o pipefail\n${hostsSetUp}${script}\necho '@@ end'\n`))
  const command = `exec ${hostsSetUp && 'unshare --net --uts'} ${shellCommand(page, 'page.sh')}`
  const log = openSync(join(home, 'page.log'), 'w')
  // A file and a group of their own: what stays in the background keeps nothing open here, and ends with the page.
  const child = spawn('sh', ['-c', command], { cwd: home, env, stdio: ['ignore', log, log], detached: true })
  closeSync(log)
  runningGroups.add(child.pid!)
  // An interactive shell ignores SIGTERM.
  const timer = setTimeout(() => child.kill('SIGKILL'), patienceMs * new Set(blocks.map(block => block.page)).size)
  const code = await new Promise(resolve => child.once('exit', (...how) => resolve(how.find(each => each !== null))))
  clearTimeout(timer)
  end(child.pid!, 'SIGTERM')
  await until('the page has ended all that it started', () => Promise.resolve(!end(child.pid!, 0)), 15_000).catch(() =>
    end(child.pid!, 'SIGKILL'),
  )
  runningGroups.delete(child.pid!)
  const said = readFileSync(join(home, 'page.log'), 'utf8')
  const last = said.match(/(?<=@@ )\S+:\d+$/gm)?.at(-1) ?? page
  if (!t.equal(code, 0, `${last} runs to its end`)) t.comment(said.slice(-6000))
  blocks.forEach((block, i) => {
    if (block.language !== 'text') return
    const printed = said.split(`@@ ${placeOf(blocks[i - 1] ?? block)}\n`)[1]?.split('\n@@ ')[0] ?? ''
    if (!t.ok(prints(printed, block.text), `${placeOf(block)} is what is printed`))
      t.comment(`wanted:\n${block.text}\nprinted:\n${printed}`)
  })
}

/** Signals a group of processes; false when there is none. */
function end(group: number, signal: NodeJS.Signals | 0): boolean {
  try {
    return process.kill(-group, signal)
  } catch {
    return false
  }
}

/** Whether the wanted lines come one after another, other lines between them; blanks count as one. */
function prints(printed: string, wanted: string): boolean {
  const plain = (line: string) => line.trim().replace(/\s+/g, ' ')
  const left = printed.split('\n').map(plain)
  return wanted
    .split('\n')
    .map(plain)
    .filter(line => line !== '')
    .every(line => {
      const parts = line.split('...').map(part => part.replace(/[\\^$.*+?()[\]{}|]/g, '\\$&'))
      const at = left.findIndex(each => new RegExp(`^${parts.join('.*')}$`).test(each))
      left.splice(0, at + 1)
      return at !== -1
    })
}

async function tryHere(t: Test, page: string, blocks: Block[]): Promise<void> {
  const { home, env } = directory()
  const hasAgent = blocks.some(({ language, text }) => language === 'ts' || /^isthmus agent /m.test(text))
  const ports = await new Ports().take(
    [...blocks.map(block => block.text), '127.0.0.1:8500 127.0.0.1:8501'],
    hasAgent || !blocks.some(({ language }) => language === 'sh') ? new Map() : await startDev(t),
  )
  // Commands find an agent without an address only on its usual port.
  const isSecure = hasAgent && blocks.some(({ text }) => text.includes('https = 8501'))
  const agent = { ISTHMUS_HTTP_ADDR: isSecure ? `https://127.0.0.1:${ports.replace('8501')}` : `127.0.0.1:${ports.replace('8500')}` }
  const replaced = blocks.map(block => ({ ...block, text: ports.replace(block.text) }))
  await shell(t, page, replaced, home, { ...env, ...agent })
}

/** `isthmus dev`, which takes other ports where its own are taken: which it took, by those that the pages name. */
function startDev(t: Test): Promise<Map<string, string>> {
  // One after another: two that look for free ports at the same time find the same ones.
  const started = lastStart.then(() => startDevNow(t))
  lastStart = started.catch(() => undefined)
  return started
}

let lastStart: Promise<unknown> = Promise.resolve()

async function startDevNow(t: Test, attempts = 3): Promise<Map<string, string>> {
  const dev: Running = start(process.execPath, [cliPath, 'dev'])
  t.teardown(() => dev.stop())
  await until('isthmus dev is ready', () => Promise.resolve(/Ctrl-C/.test(dev.log()) || dev.child.exitCode !== null), 60_000)
  // The agent of another page may give away a port that was free a moment ago.
  if (dev.child.exitCode !== null && attempts > 1 && /EADDRINUSE/.test(dev.log())) return startDevNow(t, attempts - 1)
  // Without its ports, the page would talk to whatever has the usual ones.
  if (dev.child.exitCode !== null) throw new Error(`isthmus dev has ended: ${dev.log()}`)
  const find = (pattern: RegExp) => pattern.exec(dev.log())?.[1] ?? ''
  return new Map([
    ['8500', find(/East: \S+:(\d+)/)],
    ['9500', find(/West: \S+:(\d+)/)],
    ['8600', find(/dig \+short @127.0.0.1 -p (\d+)/)],
    ['8080', find(/curl \S+:(\d+)\/$/m)],
    ['9191', find(/curl -i \S+:(\d+)\/$/m)],
    ['19000', find(/sidecar of web \S+:(\d+)/)],
    ['19001', find(/sidecar of api \S+:(\d+)/)],
    ['19002', find(/gateway \S+:(\d+)/)],
  ])
}

function missingForHosts(): string | undefined {
  if (process.platform !== 'linux' || process.getuid?.() !== 0) return 'NOT TRIED: hosts are network namespaces, which need root on Linux'
  const tools = ['ip', 'nft', 'unshare', 'nsenter'].filter(tool => spawnSync('which', [tool]).status !== 0)
  if (tools.length > 0) return `NOT TRIED: hosts need ${tools.join(', ')}`
  return spawnSync('unshare', ['--net', 'true']).status === 0 ? undefined : 'NOT TRIED: no network namespace can be made here'
}

interface Network {
  /** Runs the blocks itself, and ends the namespaces with the page. */
  first: string
  /** The other hosts, each with the shell variable in which `setUp` leaves a process of its namespace. */
  others: Record<string, string>
  /** Makes the other hosts, and the links between all. */
  setUp: string
  /** Why the apps of `setUp` cannot run here. */
  missing?: string | false
}

const otherNetwork = (variable: string) =>
  `until [ "$(readlink /proc/$${variable}/ns/net)" != "$(readlink /proc/$$/ns/net)" ]; do sleep 0.1; done`
/** Drops new connections from the link `wan`, except to the port. */
const firewall = (port?: number) => `nft 'add table inet wan; add chain inet wan in { type filter hook input priority 0; policy accept; }
  add rule inet wan in iifname wan ct state established,related accept${port ? `; add rule inet wan in iifname wan tcp dport ${port} accept` : ''}
  add rule inet wan in iifname wan meta l4proto { tcp, udp } drop'`
const httpApp = (port: number, text: string) =>
  `node -e 'http.createServer((_, response) => response.end("${text}\\n")).listen(${port}, "127.0.0.1")' &`
const networks: readonly Network[] = [
  {
    // `vendor` (203.0.113.5) runs an API, and PostgreSQL, which refuses to be root. `customer` runs a webhook, and accepts no connection.
    first: 'vendor',
    others: { customer: 'second' },
    missing: needsProgram('pg_lsclusters'),
    setUp: `
unshare --net sleep 1000 & second=$!
${otherNetwork('second')}
ip link add wan type veth peer name wan netns $second
ip link set lo up; ip addr add 203.0.113.5/24 dev wan; ip link set wan up
nsenter -t $second -n sh -c 'ip link set lo up; ip addr add 203.0.113.9/24 dev wan; ip link set wan up'
${firewall(8443)}
nsenter -t $second -n ${firewall()}
${httpApp(8080, 'orders of the vendor')}
nsenter -t $second -n ${httpApp(9000, 'webhook of acme')}
export PATH=$PATH$(printf ':%s' /usr/lib/postgresql/*/bin) PGPASSWORD=$RANDOM$RANDOM
unshare --map-user=65534 --map-group=65534 initdb --no-sync -D pg -U postgres > initdb.log 2>&1
echo 'host shop acme samehost scram-sha-256' >> pg/pg_hba.conf
unshare --map-user=65534 --map-group=65534 postgres -D pg -h 127.0.0.1 -k '' -c dynamic_shared_memory_type=mmap 2> postgres.log &
until psql -h 127.0.0.1 -U postgres -c "create user acme password '$PGPASSWORD'" -c 'create database shop'; do sleep 0.2; done
`,
  },
  {
    // `west` (203.0.113.5, and 10.0.0.5 inside) and `east` (203.0.113.9). A firewall lets nobody in but at port 8443 of west.
    first: 'west',
    others: { east: 'second' },
    setUp: `
unshare --net sleep 1000 & second=$!
${otherNetwork('second')}
ip link add wan type veth peer name wan netns $second
ip link set lo up; ip addr add 203.0.113.5/24 dev wan; ip addr add 10.0.0.5/32 dev lo; ip link set wan up
nsenter -t $second -n sh -c 'ip link set lo up; ip addr add 203.0.113.9/24 dev wan; ip link set wan up'
${firewall(8443)}
nsenter -t $second -n ${firewall()}
`,
  },
  {
    // `server` (10.0.0.5) and `app-1` (10.0.0.6) in one network.
    first: 'server',
    others: { 'app-1': 'second' },
    setUp: `
hostname server
unshare --net --uts sh -c 'hostname app-1; exec sleep 1000' & second=$!
${otherNetwork('second')}
ip link add lan type veth peer name lan netns $second
ip link set lo up; ip addr add 10.0.0.5/24 dev lan; ip link set lan up
nsenter -t $second -n sh -c 'ip link set lo up; ip addr add 10.0.0.6/24 dev lan; ip link set lan up'
`,
  },
  {
    // `west-server` (10.0.0.5) and `west-gateway` (10.0.0.7) in one network. `east-server` (203.0.113.9) reaches only 203.0.113.5:8443 of the gateway.
    first: 'west-server',
    others: { 'west-gateway': 'gateway', 'east-server': 'east' },
    setUp: `
hostname west-server
unshare --net --uts sh -c 'hostname west-gateway; exec sleep 1000' & gateway=$!
unshare --net --uts sh -c 'hostname east-server; exec sleep 1000' & east=$!
${otherNetwork('gateway')}
${otherNetwork('east')}
ip link add lan type veth peer name lan netns $gateway
ip link add wan netns $gateway type veth peer name wan netns $east
ip link set lo up; ip addr add 10.0.0.5/24 dev lan; ip link set lan up
nsenter -t $gateway -n sh -c 'ip link set lo up; ip addr add 10.0.0.7/24 dev lan; ip link set lan up; ip addr add 203.0.113.5/24 dev wan; ip link set wan up'
nsenter -t $east -n sh -c 'ip link set lo up; ip addr add 203.0.113.9/24 dev wan; ip addr add 10.1.0.5/32 dev lo; ip link set wan up'
nsenter -t $gateway -n ${firewall(8443)}
nsenter -t $east -n ${firewall()}
`,
  },
]

const hostsOf = ({ first, others }: Network) => [first, ...Object.keys(others)]

/** Runs blocks on hosts, which are namespaces that end with the page. */
async function tryOnHosts(t: Test, page: string, blocks: Block[], { others, setUp }: Network): Promise<void> {
  const { home, env } = directory()
  // Each host is a shell with its own network and home; all have the same directory, where the operators hand the token over.
  const wrapped = blocks.map(block => {
    const other = others[block.host!]
    if (other === undefined || block.language === 'text') return block
    const script = `${other}-${block.line}.sh`
    const text = `cat > ${script} <<'OTHER'\n${asScript(asCommands(block))}OTHER\nmkdir -p ${other}\nHOME=$PWD/${other} nsenter -t $${other} -n -u ${shellCommand(page, script)}\n`
    return { ...block, language: 'sh', text }
  })
  await shell(t, page, wrapped, home, env, setUp)
}

const isOnTutorialHost = ({ host }: Block) => host === 'vendor' || host === 'customer'
const continuing = pages.flatMap(page => (page === firstTutorial ? [] : blocksOf(page).filter(isOnTutorialHost)))

/** Returns the blocks that the page's test runs. The first tutorial also runs those that continue it, because starting its hosts is expensive. */
function blocksToRun(page: string): Block[] {
  const blocks = blocksOf(page)
  if (page !== firstTutorial) return blocks.filter(block => !isOnTutorialHost(block))
  const markdown = readFileSync(page, 'utf8')
  const beforeCleanUp = blocksOf(page, markdown.slice(0, markdown.lastIndexOf('\n## ')))
  return [...beforeCleanUp, ...continuing, ...blocks.slice(beforeCleanUp.length)]
}

// The first tutorial takes longest, so it starts first.
for (const page of new Set(continuing.length > 0 ? [firstTutorial, ...pages] : pages)) {
  const blocks = blocksToRun(page).filter(({ language }) => language !== 'mermaid')
  if (blocks.length === 0) continue
  t.test(`what ${page} says comes true`, async t => {
    for (const { page, language, line, host, reason } of blocks) {
      t.ok(known.has(language) || reason !== undefined, `${page}:${line} is of a kind that is tried: ${language}`)
      t.ok(host === undefined || networks.some(each => hostsOf(each).includes(host)), `${page}:${line} runs on a known host`)
    }
    for (const { reason, line } of blocks) if (reason !== undefined) t.comment(`${page}:${line} is not run: ${reason}`)
    const run = blocks.filter(block => block.reason === undefined)
    const here = run.filter(block => block.host === undefined)
    // Each guide starts clusters of its own, to show features that have their own tests.
    const skip = named.length === 0 && !firstPages.has(page) && here.some(each => each.language === 'sh') && onlyDeep
    if (here.some(each => each.language !== 'text')) await t.test('on this host', { skip }, t => tryHere(t, page, here))
    for (const network of networks) {
      const there = run.filter(({ host }) => host !== undefined && hostsOf(network).includes(host))
      if (there.length === 0) continue
      const missing = missingForHosts() ?? (network.missing || undefined)
      const name = `on ${hostsOf(network).join(', ')}`
      await t.test(name, missing === undefined ? {} : { skip: missing }, t => tryOnHosts(t, page, there, network))
    }
  })
}
