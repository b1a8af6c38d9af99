// Starts the sidecars of tests. With ISTHMUS_TEST_PLANE=in-process, the same tests run over the mesh inside an app: the test's process is that app, so its
// clients and HTTP servers are connected in memory. A connection that reaches the real port of an upstream then fails the test.
import { AppSidecar } from '../../src/in-process/app-sidecar.ts'
import { noteListening } from '../../src/in-process/app-servers.ts'
import { hookConnections, hookServers } from '../../src/in-process/node-hooks.ts'
import { startSidecar as startBesideApp, type RunningSidecar, type SidecarOptions } from '../../src/proxy/sidecar.ts'

export type { RunningSidecar, SidecarOptions }

export const isInProcess = process.env['ISTHMUS_TEST_PLANE'] === 'in-process'

class CountingSidecar extends AppSidecar {
  count(via: 'memory' | 'socket'): number {
    return this.metrics.inProcessConnections('outbound', via).count
  }
}

const started: CountingSidecar[] = []

if (isInProcess) {
  const first = <T>(find: (sidecar: AppSidecar) => T | undefined) => started.map(find).find(each => each !== undefined)
  hookServers(noteListening)
  hookConnections({
    at: (host, port) => first(each => each.at(host, port)),
    atPath: path => first(each => each.atPath(path)),
    named: () => undefined,
    resolve: async () => 'these tests call ports',
  })
  process.once('exit', () => {
    const count = (via: 'memory' | 'socket') => started.reduce((sum, each) => sum + each.count(via), 0)
    if (started.length > 0)
      console.log(`# connections to upstreams: ${count('memory')} taken in the process, ${count('socket')} at their ports`)
    if (count('socket') > 0) process.exitCode = 1
  })
}

export async function startSidecar(options: SidecarOptions): Promise<RunningSidecar> {
  if (!isInProcess) return startBesideApp(options)
  const sidecar = new CountingSidecar(options)
  started.push(sidecar)
  await sidecar.start()
  return sidecar
}
