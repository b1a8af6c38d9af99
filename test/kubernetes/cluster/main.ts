// `npm run test:kubernetes [-- SCENARIO...]`: starts a Kubernetes in namespaces of its own (kube.sh), and runs scenarios.ts on its node. ISTHMUS_LOGS=DIR keeps the logs.
// With --can-run, it only checks the machine, and exits with 1 if something is missing.
import { spawnSync } from 'node:child_process'
import { cpSync, existsSync } from 'node:fs'
import { tmpdir } from 'node:os'
import { join } from 'node:path'

const programs =
  'kube-apiserver kube-controller-manager kube-scheduler kubelet kube-proxy kubectl helm coredns etcd containerd ctr runc busybox ip nft iptables openssl jq curl nginx redis-server pg_lsclusters'
const succeeds = (command: string) => spawnSync('sh', ['-c', command]).status === 0
const missing = [
  ...programs.split(' ').filter(each => !succeeds(`command -v ${each}`)),
  ...(existsSync(join(process.env['CNI_BIN'] ?? '/usr/lib/cni', 'bridge')) ? [] : ['the CNI plugins (CNI_BIN)']),
  ...(succeeds('unshare --net --mount --pid --fork true') ? [] : ['root, with the right to create namespaces']),
  ...(succeeds('test -w /sys/fs/cgroup/memory') ? [] : ['writable cgroups v1']),
]
const names = process.argv.slice(2)
const onlyChecks = names.includes('--can-run')
if (missing.length > 0) {
  console.log(`SKIPPED: NO KUBERNETES TEST HAS RUN. Pods cannot run here without: ${missing.join(', ')}. See test/README.md.`)
  process.exit(onlyChecks ? 1 : 0)
}
if (onlyChecks) process.exit(0)

const dir = join(tmpdir(), `isthmus-kube-${process.pid}`)
const run = (script: string, ...args: string[]) =>
  spawnSync(`test/kubernetes/cluster/${script}`, args, { stdio: 'inherit', env: { ...process.env, KUBE_DIR: dir } }).status === 0

// An interrupt ends the current step, and the cluster is still removed.
for (const signal of ['SIGINT', 'SIGTERM']) process.on(signal, () => {})
const scenarios = [
  'env',
  'TAP_TIMEOUT=3600',
  `ISTHMUS_DEEP=${process.env['ISTHMUS_DEEP'] ?? ''}`,
  process.execPath,
  '--enable-source-maps',
  join(import.meta.dirname, 'scenarios.js'),
]
/** The cluster is removed after a failure, too, so the output must have what explains one. */
const describeServer = `kubectl get pods -A; kubectl get events -n isthmus | tail -n 20; kubectl logs -n isthmus isthmus-0 --tail 40
  tail -n 5 /var/log/kube-proxy.log /var/log/kubelet.log`
try {
  process.exitCode = run('kube.sh', 'up') && run('image.sh') && run('kube.sh', 'in', ...scenarios, ...names) ? 0 : 1
  if (process.exitCode !== 0) run('kube.sh', 'in', 'sh', '-c', describeServer)
  if (process.env['ISTHMUS_LOGS']) cpSync(join(dir, 'log'), process.env['ISTHMUS_LOGS'], { recursive: true })
} finally {
  run('kube.sh', 'down')
}
