// A machine that has booted systemd, in namespaces and without a network (boot-systemd.sh). Needs root.
import { execFile, spawn, spawnSync } from 'node:child_process'
import { once } from 'node:events'
import { existsSync, readFileSync } from 'node:fs'
import { resolve } from 'node:path'
import { text } from 'node:stream/consumers'
import { promisify } from 'node:util'
import { temporaryDirectory } from './temporary-directory.ts'
import { until } from './until.ts'

const groups = ['/sys/fs/cgroup/unified', '/sys/fs/cgroup'].find(each => existsSync(`${each}/cgroup.controllers`))

export const needsSystemd = () =>
  !(groups && existsSync('/lib/systemd/systemd') && spawnSync('unshare', ['-nmpfC', 'test', '-w', groups]).status === 0) &&
  'needs root, systemd and cgroup2'

let bootCount = 0

/** Boots this machine's own systemd, with this checkout as `isthmus`. */
export async function bootMachine() {
  const env = { PATH: `/var/test/node/current/bin:${process.env['PATH']}:/usr/sbin`, HOME: '/var/test' }
  const variables = [`PACKAGE=${process.cwd()}`, `NODE=${process.execPath}`]
  const machine = await boot(['env', ...variables, 'sh', resolve('test/support/boot-systemd.sh')], temporaryDirectory('machine'), env)
  return { ...machine, run: (script: string) => machine.run(`isthmus() { node /var/test/isthmus/dist/bin/isthmus.js "$@"; }; ${script}`) }
}

/** Runs `command` as process 1 of new namespaces. It must print a line once it has isolated itself, and then become systemd. */
export async function boot(command: string[], cwd: string, env: Record<string, string>) {
  const group = `${groups}${/^0::(.*)/m.exec(readFileSync('/proc/self/cgroup', 'utf8'))![1]}/isthmus-test-${process.pid}-${bootCount++}`
  const enter = 'mkdir "$0" && echo $$ >"$0/cgroup.procs" && exec setpriv --pdeathsig KILL unshare -nmuipfC --mount-proc --kill-child "$@"'
  const outer = spawn('sh', ['-c', enter, group, ...command], { env, cwd })
  const errors = text(outer.stderr)
  const isIsolated = await Promise.race([once(outer.stdout, 'data').then(() => true), errors.then(() => false)])
  if (!isIsolated) throw new Error(`the machine did not boot: ${await errors}`)
  const init = String(spawnSync('pgrep', ['-P', String(outer.pid)]).stdout).trim()
  /** Runs a shell script as root, and returns its output. Throws if a command fails. */
  const run = async (script: string) =>
    (await promisify(execFile)('nsenter', ['-t', init, '-n', '-m', '-u', '-i', '-p', 'sh', '-ec', script], { env })).stdout
  await until('systemd runs', () => run('systemctl is-active multi-user.target'))
  return {
    run,
    hasHalted: () => outer.exitCode !== null || outer.signalCode !== null,
    async stop() {
      outer.kill('SIGKILL')
      await until('its control groups are gone', async () => spawnSync('find', [group, '-depth', '-type', 'd', '-delete']).status === 0)
    },
  }
}
