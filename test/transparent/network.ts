/** Runs a test file again in namespaces of its own, and gives it pods there. Needs root, because apps and sidecars have different users. */
import { execFileSync, spawnSync } from 'node:child_process'
import { once } from 'node:events'
import { Namespace } from '../nat/site.ts'
import { start } from '../support/processes.ts'

/** On demand, because benchmarks use this file, too. */
const tap = async () => (await import('tap')).default

/** The test's own addresses on the bridge of the pods. */
export const router = { ipv4: '10.9.0.1', ipv6: 'fd09::1' }

/** Returns false if the test is skipped. All processes of the test end with its PID namespace. */
export function enterNetwork(): boolean {
  if (process.env['ISTHMUS_TEST_NETWORK']) {
    const script = `ip link set lo up; ip link add pods type bridge; ip link set pods up; ip route add default dev pods
      ip addr add ${router.ipv4}/24 dev pods; ip addr add ${router.ipv6}/64 dev pods nodad
      file=$(mktemp); echo nameserver ${router.ipv4} > $file; chmod 644 $file; mount --bind $file /etc/resolv.conf; rm $file`
    execFileSync('sh', ['-ec', script])
    return true
  }
  const unshare = ['--net', '--pid', '--fork', '--kill-child', '--mount-proc']
  const probe = `ip link add br0 type bridge; ip addr add fd09::1/64 dev br0; ip link add v0 type veth; setpriv --reuid 1001 curl -V; dig -v
    nft 'add table inet t; add chain inet t c { type nat hook output priority -101; }; add rule inet t c meta skuid 1 tcp dport 1 redirect'`
  if (spawnSync('unshare', [...unshare, 'sh', '-ec', probe]).status !== 0) {
    const skip = 'it needs root, network namespaces with IPv6 and NAT, ip, nft, curl and dig'
    void tap().then(t => t.pass('transparent proxying', { skip }))
    return false
  }
  const env = { ...process.env, ISTHMUS_TEST_NETWORK: '1', http_proxy: '', HTTP_PROXY: '' }
  const command = ['sh', '-c', '"$@"; exit', 'sh', process.execPath, ...process.execArgv, ...process.argv.slice(1)]
  process.exit(spawnSync('unshare', [...unshare, ...command], { stdio: 'inherit', env }).status ?? 1)
}

export interface Pod {
  ipv4: string
  ipv6: string
  netns: string
  /** Put it before a command. */
  enter: string[]
}

export async function makePod(number: number): Promise<Pod> {
  const namespace = await Namespace.make()
  const [ipv4, ipv6, netns] = [`10.9.0.${number}`, `fd09::${number}`, `/proc/${namespace.pid}/ns/net`]
  execFileSync('sh', [
    '-ec',
    `ip link add p${number} type veth peer name eth0 netns ${namespace.pid}; ip link set p${number} master pods up`,
  ])
  namespace.sh(
    `ip addr add ${ipv4}/24 dev eth0; ip addr add ${ipv6}/64 dev eth0 nodad; ip link set eth0 up; ip route add default via ${router.ipv4}`,
  )
  const t = await tap()
  t.teardown(() => void process.kill(Number(namespace.pid)))
  return { ipv4, ipv6, netns, enter: ['nsenter', `--net=${netns}`] }
}

export const asUser = (uid: number) => ['setpriv', '--reuid', String(uid)]

export async function run([program, ...args]: string[], env?: Record<string, string>): Promise<{ code: number; output: string }> {
  const running = start(program!, args, env)
  const [code] = await once(running.child, 'close')
  return { code, output: running.log() }
}
