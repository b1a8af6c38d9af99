// Runs `isthmus pod-proxy` as the kubelet would, beside an ordinary agent.
import { spawnSync } from 'node:child_process'
import { randomUUID } from 'node:crypto'
import { writeFileSync } from 'node:fs'
import type { Test } from 'tap'
import { nodeName, paths } from '../../src/kubernetes/conventions.ts'
import { podCheck } from '../../src/mesh/catalog/kubernetes.ts'
import { cliPath, start, until, type ClusterProcess } from '../support/processes.ts'

/** A pod's proxy keeps its files under /run. */
const ownRun = ['--user', '--map-root-user', '--mount', 'sh', '-ec']
export const lacksMounts = spawnSync('unshare', [...ownRun, 'mount -t tmpfs none /run']).status !== 0 && 'it needs a mount namespace'

interface Pod {
  name: string
  appPort: number
  addresses: string[]
}

export async function startPodProxy(t: Test, cluster: ClusterProcess, https: number, { name, appPort, addresses }: Pod) {
  const uid = randomUUID()
  const { Roots } = (await cluster.api('GET', '/v1/agent/connect/ca/roots')).json as any
  const env = {
    ISTHMUS_POD: JSON.stringify({
      mode: 'transparent',
      service: name,
      server: `https://127.0.0.1:${https}`,
      port: appPort,
      probeKey: 'key',
    }),
    ISTHMUS_POD_CA: Roots[0].RootCert,
    POD_NAME: name,
    POD_NAMESPACE: 'shop',
    POD_UID: uid,
    POD_IPS: addresses.join(),
  }
  // A token from an earlier start of the container replaces the login.
  const script = `mount -t tmpfs none /run; mkdir -p ${paths.stateDir}; echo none > ${paths.stateDir}/token; exec "$@"`
  const running = start('unshare', [...ownRun, script, 'sh', process.execPath, cliPath, 'pod-proxy'], env)
  t.teardown(() => running.stop('SIGKILL'))
  // In a cluster, the leader reports the pod's readiness.
  const Node = nodeName(name, name, uid)
  await until('the pod is registered', async () => (await cluster.api('GET', `/v1/catalog/node/${Node}`)).json !== null)
  const Check = { CheckID: podCheck.checkId, Name: podCheck.name, Status: 'passing' }
  await cluster.api('PUT', '/v1/catalog/register', { Node, Address: addresses[0], SkipNodeUpdate: true, Check })
  const preStop = async () => writeFileSync(`/proc/${running.child.pid}/root${paths.stopping}`, '')
  return { running, preStop }
}
