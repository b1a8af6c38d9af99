// Runs the units of a test under a real systemd: a user session manager as process 1 in its own namespaces, with its own control group. The network is that
// of the test. Needs root on Linux; elsewhere, it reports why it cannot run.
import { spawn, type ChildProcess } from 'node:child_process'
import { existsSync, mkdirSync, writeFileSync } from 'node:fs'
import { join } from 'node:path'
import { temporaryDirectory } from './temporary-directory.ts'
import { until, within } from './until.ts'

const managers = ['/usr/lib/systemd/systemd', '/lib/systemd/systemd']

/** Default dependencies of services. No other installed unit runs. */
const targets = ['basic', 'sysinit', 'shutdown', 'network-online', 'default']

/** Executes lines of a shell script and reports the result of each. */
const inside = `set -e
mount -t proc proc /proc
mount -t tmpfs tmpfs /run
mkdir -p /run/systemd/system /run/user/0 "$HOME"
chmod 700 /run/user/0
umount -l /sys/fs/cgroup
mount -t cgroup2 cgroup2 /sys/fs/cgroup
"$MANAGER" --user --unit=basic.target --log-target=console --log-level=info &
while read -r line; do set +e; eval "$line"; echo "ended with $?"; done
`
const outside = `set -e
mkdir "$CGROUPS/$GROUP"
echo $$ > "$CGROUPS/$GROUP/cgroup.procs"
exec unshare --pid --fork --kill-child --mount --cgroup --propagation private bash -c "$INSIDE"
`

export class Systemd {
  readonly #shell: ChildProcess
  readonly #directory: string
  readonly #group: string
  readonly #ended: Promise<void>
  #said = ''
  #log = ''

  /** `units` has unit files by name. Throws if systemd cannot run here. */
  static async start(units: Record<string, string>): Promise<Systemd> {
    const systemd = new Systemd(units)
    try {
      const runs = until('systemd runs', async () => (await systemd.run('systemctl --user is-active basic.target')).code === 0, 20_000, 200)
      await Promise.race([runs, systemd.#ended.then(() => Promise.reject(new Error('systemd ended')))])
      return systemd
    } catch (error) {
      await systemd.stop()
      throw new Error(`${(error as Error).message}: ${systemd.log().slice(-500)}`, { cause: error })
    }
  }

  private constructor(units: Record<string, string>) {
    const MANAGER = managers.find(existsSync)
    if (MANAGER === undefined) throw new Error('systemd is not installed')
    if (process.getuid?.() !== 0) throw new Error('namespaces of one’s own need root')
    const CGROUPS = ['/sys/fs/cgroup/unified', '/sys/fs/cgroup'].find(each => existsSync(join(each, 'cgroup.procs')))
    if (CGROUPS === undefined) throw new Error('there are no control groups of version 2')
    this.#directory = temporaryDirectory('systemd')
    const unitPath = join(this.#directory, 'units')
    const GROUP = `isthmus-test-${process.pid}`
    this.#group = join(CGROUPS, GROUP)
    const paths = { HOME: this.#directory, XDG_RUNTIME_DIR: '/run/user/0', SYSTEMD_UNIT_PATH: unitPath }
    const env = { PATH: process.env['PATH'], ...paths, MANAGER, CGROUPS, GROUP, INSIDE: inside }
    mkdirSync(unitPath)
    const empty = '[Unit]\nDefaultDependencies=no\n'
    const all = { ...Object.fromEntries(targets.map(name => [`${name}.target`, empty])), ...units }
    for (const [name, text] of Object.entries(all)) writeFileSync(join(unitPath, name), text)
    this.#shell = spawn('bash', ['-c', outside], { env, stdio: ['pipe', 'pipe', 'pipe'] })
    this.#shell.stdout!.on('data', chunk => (this.#said += chunk))
    this.#shell.stderr!.on('data', chunk => (this.#log += chunk))
    this.#shell.stdin!.on('error', () => undefined)
    this.#ended = new Promise(resolve => this.#shell.once('close', () => resolve()))
  }

  /** Output of the manager and its units. */
  log(): string {
    return this.#log
  }

  /** Runs a shell command in the namespaces of the manager. */
  async run(line: string, timeoutMs = 60_000): Promise<{ code: number; stdout: string }> {
    this.#said = ''
    if (this.#shell.exitCode !== null) throw new Error('systemd has ended')
    this.#shell.stdin!.write(`${line}\n`)
    const end = /(?:^|\n)ended with (\d+)\n$/
    const found = await until(line, () => Promise.resolve(end.exec(this.#said) ?? undefined), timeoutMs, 10)
    return { code: Number(found[1]), stdout: this.#said.slice(0, found.index) }
  }

  async stop(): Promise<void> {
    this.#shell.stdin!.end()
    // This is process 1 of the namespace: all others end with it.
    this.#shell.kill('SIGKILL')
    await within('systemd ends', this.#ended)
    const groups = `find "${this.#group}" -depth -type d -exec rmdir {} + 2>/dev/null`
    await until(
      'its control groups are gone',
      () => new Promise<boolean>(resolve => spawn('sh', ['-c', groups]).once('close', () => resolve(!existsSync(this.#group)))),
    )
  }
}
