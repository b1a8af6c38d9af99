// A bare Debian with systemd, on a throw-away copy of the root in .build/debian. Its network namespace outlasts a reboot.
import { execFileSync } from 'node:child_process'
import { join, resolve } from 'node:path'
import { type Running, start, until } from '../support/processes.ts'
import { boot } from '../support/systemd-machine.ts'
import { temporaryDirectory } from '../support/temporary-directory.ts'

const env = { PATH: '/usr/local/bin:/usr/sbin:/usr/bin:/sbin:/bin', HOME: '/root' }
const ip = (line: string) => execFileSync('ip', line.split(' '), { env })

export type DebianHost = Awaited<ReturnType<typeof bootDebian>>

/** The host sees the folder `downloads` at /mnt. */
export async function bootDebian(name: string, downloads: string) {
  const network = `isthmus-${name}-${process.pid}`
  ip(`netns add ${network}`)
  process.once('exit', () => ip(`netns delete ${network}`))
  const inNetwork = `--net=/run/netns/${network}`
  const debian = resolve('.build/debian')
  const changes = temporaryDirectory(name)
  const powerOn = () => boot(['nsenter', inNetwork, 'sh', resolve('test/support/boot-debian.sh'), debian, downloads], changes, env)
  const traffic: Running[] = []
  let machine = await powerOn()
  return {
    network,
    run: (script: string) => machine.run(script),
    stop: () => Promise.all([machine, ...traffic].map(each => each.stop())),
    /** Runs traffic.ts in the host's network, with the Node of the test. */
    async startTraffic(role: 'serve' | 'call') {
      const running = start('nsenter', [inNetwork, process.execPath, join(import.meta.dirname, 'traffic.js'), role])
      traffic.push(running)
      await until(`the traffic of ${name} has begun`, async () => /^(?:serving|calling)$/m.test(running.log()))
      return running
    },
    async reboot() {
      await machine.run('systemctl --no-block start exit.target')
      await until(`${name} has halted`, async () => machine.hasHalted())
      await machine.stop()
      machine = await powerOn()
    },
  }
}

/** Links the hosts, as 203.0.113.5 and 203.0.113.6. They have no other route. */
export function linkHosts(first: DebianHost, second: DebianHost): void {
  ip(`-n ${first.network} link add wan type veth peer name wan netns ${second.network}`)
  for (const [i, { network }] of [first, second].entries()) {
    ip(`-n ${network} address add 203.0.113.${5 + i}/24 dev wan`)
    ip(`-n ${network} link set wan up`)
  }
}
