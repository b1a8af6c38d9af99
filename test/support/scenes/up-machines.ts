// Machines for `isthmus up --foreground`: network namespaces on one bridge, whose power can be cut. Needs root.
import { execFile, execFileSync, spawnSync } from 'node:child_process'
import { readFileSync, writeFileSync } from 'node:fs'
import { join } from 'node:path'
import { needsProgram } from '../needs.ts'
import { cliPath, type Running, start, until } from '../processes.ts'
import { temporaryDirectory } from '../temporary-directory.ts'

export const needsMachines = () =>
  (spawnSync('unshare', ['--net', 'ip', 'link', 'add', 'type', 'bridge']).status !== 0 && 'needs network namespaces') ||
  needsProgram('curl')

const started: Running[] = []
export const stopMachines = () => Promise.all(started.map(each => each.stop()))

/** Starts an app on port 3000 that answers with `name`, in new namespaces. /etc/hosts is a file of its own there, as in a container. */
async function namespaceWithApp(name: string) {
  // With Node's default limit, the app itself would refuse a long URL before a proxy has seen the Host.
  const script = `http.createServer({ maxHeaderSize: 2 ** 20 }, (_, response) => response.end('${name}')).listen(3000, '127.0.0.1', () => console.log('listening'))`
  const hostsFile = join(temporaryDirectory('etc'), 'hosts')
  writeFileSync(hostsFile, '127.0.0.1 localhost\n::1 localhost\n')
  const prepare = 'ip link set lo up && mount --bind "$2" /etc/hosts && exec "$0" -e "$1"'
  const app = start('unshare', ['--net', '--mount', 'sh', '-c', prepare, process.execPath, script, hostsFile])
  started.push(app)
  await until('the app listens', async () => app.log().includes('listening'))
  const enter = ['--net', '--mount', '--wd', `--target=${app.child.pid}`]
  return { pid: app.child.pid, enter, hostsFile, shell: (line: string) => String(execFileSync('nsenter', [...enter, 'sh', '-ec', line])) }
}

let bridge: Awaited<ReturnType<typeof namespaceWithApp>> | undefined

/** With `isUnprivileged`, isthmus runs as another user than root. */
export async function startMachine(name: string, address: string, { isUnprivileged = false } = {}) {
  if (!bridge) {
    bridge = await namespaceWithApp('bridge')
    bridge.shell('ip link add lan up type bridge')
  }
  const { pid, enter, shell, hostsFile } = await namespaceWithApp(name)
  const plugIn = () => bridge!.shell(`ip link set to-${name} master lan up`)
  bridge.shell(`ip link add to-${name} type veth peer name eth0 netns ${pid}`)
  shell(`ip address add ${address}/24 dev eth0; ip link set eth0 up`)
  plugIn()

  const HOME = temporaryDirectory('machine')
  const directory = join(HOME, '.isthmus', 'host')
  const own: Running[] = []
  const exec = (...words: string[]) =>
    new Promise<{ code: number; stdout: string; stderr: string }>(resolve =>
      execFile('nsenter', [...enter, ...words], { env: { HOME, PATH: process.env['PATH'] } }, (error, stdout, stderr) =>
        resolve({ code: error ? Number(error.code ?? 1) : 0, stdout, stderr }),
      ),
    )
  const program = [...(isUnprivileged ? ['unshare', '--map-user=1000'] : []), process.execPath, cliPath]
  const run = (line: string) => exec(...program, ...line.split(' '))
  const must = async (line: string) => {
    const { code, stdout, stderr } = await run(line)
    if (code !== 0) throw new Error(`${name}: isthmus ${line}: ${stdout}${stderr}`)
    return stdout
  }
  const launch = (...words: string[]) => {
    const running = start('nsenter', [...enter, ...words], { HOME })
    for (const list of [started, own]) list.push(running)
    return running
  }
  const pidOf = (role: string) => Number(readFileSync(join(directory, role, 'pid'), 'utf8'))
  return {
    address,
    directory,
    hostsFile,
    shell,
    exec,
    run,
    must,
    launch,
    pidOf,
    /** Returns the path of a file with the output of a command. */
    async saved(line: string) {
      const path = join(temporaryDirectory('output'), 'file')
      writeFileSync(path, await must(line))
      return path
    },
    /** Returns the name of the machine whose app has answered, or an empty string. */
    call: async (port: number, path = '') => (await exec('curl', '-sf', '-m', '10', `http://127.0.0.1:${port}${path}`)).stdout,
    async up(...flags: string[]) {
      plugIn()
      const up = launch(...program, 'up', '--foreground', '--bind', address, ...flags)
      await until(`${name} is up or has failed`, async () => up.log().includes('\nNext') || up.child.stderr!.closed, 120_000)
      return up
    },
    /** The other machines get no FIN or RST. */
    cutPower() {
      bridge!.shell(`ip link set to-${name} nomaster`)
      for (const each of ['agent', 'gateway', 'sidecars'].map(pidOf)) process.kill(each, 'SIGKILL')
      for (const each of own.splice(0)) each.child.kill('SIGKILL')
    },
  }
}
