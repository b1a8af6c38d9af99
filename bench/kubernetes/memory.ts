// `npm run bench:kubernetes`: the resident memory that a further port and a further mesh name cost the sidecar of a real pod. Each pod calls all its own ports
// through its Service, so the figure has both the calling and the called side. It runs as a scenario of test/kubernetes/cluster.
import t from 'tap'
import { account, allow, apply, image, namespace, service, sh, wait } from '../../test/kubernetes/cluster/node.ts'

const [further, limitMiB] = [7, 5]
const ports = Array.from({ length: further + 1 }, (_, i) => 8080 + i)
const names = ports.map((_, i) => (i === 0 ? 'names' : `names-${i}`))
const annotated = { 'isthmus.mesh/connect-service': names.join(), 'isthmus.mesh/connect-service-port': ports.join() }

async function residentMiB(name: string, served: number[], annotations = {}): Promise<number> {
  const script = `cd /tmp; echo ok >index.html; for port in ${served.join(' ')}; do httpd -p $port; done; exec sleep 3600`
  const spec = { serviceAccountName: name, containers: [{ name: 'app', image, command: ['sh', '-c', script] }] }
  const pod = { apiVersion: 'v1', kind: 'Pod', metadata: { name, labels: { app: name }, annotations }, spec }
  await apply('memory', account(name), pod, service(name, { ports: served.map(port => ({ name: `p${port}`, port })) }))
  await sh(`kubectl wait -n memory --for condition=Ready --timeout 180s pod/${name}`)
  // All pods make the same number of calls.
  const calls = `for _ in $(seq ${(25 * ports.length) / served.length}); do for port in ${served.join(' ')}; do wget -qO- ${name}:$port; done; done`
  await wait('the calls', () => sh(`kubectl exec -n memory ${name} -- sh -ec '${calls}'`))
  const status = await sh(`kubectl exec -n memory ${name} -c isthmus-proxy -- cat /proc/1/status`)
  return Number(/VmRSS:\s+(\d+)/.exec(status)![1]) / 1024
}

t.test('the memory of a sidecar', async t => {
  await namespace('memory', { 'isthmus.mesh/inject': 'enforce' })
  await apply('memory', allow('single', 'single'), allow('ports', 'ports'), ...names.map(name => allow(name, 'names')))
  const single = await residentMiB('single', ports.slice(0, 1))
  t.comment(`with one port: ${single.toFixed(1)} MiB`)
  const totals = { port: await residentMiB('ports', ports), name: await residentMiB('names', ports, annotated) }
  for (const [what, total] of Object.entries(totals)) {
    const each = (total - single) / further
    t.ok(each < limitMiB, `a further ${what} costs ${each.toFixed(2)} MiB; the limit is ${limitMiB}`)
  }
})
