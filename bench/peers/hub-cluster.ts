/** A cluster of real processes that shares the service `api` with each of its peers. */
import { join } from 'node:path'
import { sharesPath } from '../../src/wire/sharing/shares.ts'
import { call, ClusterProcess } from '../../test/support/processes.ts'
import { forEachOf } from '../agent-under-test.ts'
import { endsWithUs } from '../machine/scratch.ts'
import { ScriptedPeer } from './scripted-peer.ts'

export class HubCluster {
  readonly cluster: ClusterProcess
  readonly peers: ScriptedPeer[] = []

  private constructor(cluster: ClusterProcess) {
    this.cluster = cluster
  }

  /** `build` is a dist directory. */
  static async start(build: string, peers: number): Promise<HubCluster> {
    const hub = new HubCluster(await ClusterProcess.startInsecure('hub', {}, {}, join(build, 'bin', 'isthmus.js')))
    endsWithUs(hub.cluster.agent)
    await forEachOf(peers, i => (hub.peers[i] = new ScriptedPeer(`peer-${i}`)).join(hub.cluster), 4)
    const names = hub.peers.map(each => each.name)
    for (let at = 0; at < peers; at += 50) await hub.share('PUT', 'api', names.slice(at, at + 50))
    return hub
  }

  async share(method: 'PUT' | 'DELETE', service: string, peers: readonly string[]): Promise<void> {
    const body = JSON.stringify({ Services: [service], Callers: peers.map(peer => `web@${peer}`) })
    const { status, text } = await call(this.cluster.ports.http, sharesPath, {
      method,
      body,
      headers: { 'Content-Length': `${body.length}` },
    })
    if (status !== 200) throw new Error(`${method} ${sharesPath}: ${status} ${text}`)
  }

  /** Registers a service and starts its sidecar. Returns the ID of that process. */
  async sidecar(Name: string, Port: number, Proxy = {}): Promise<number> {
    await this.cluster.api('PUT', '/v1/agent/service/register', { Name, Port, Connect: { SidecarService: { Proxy } } })
    return endsWithUs(await this.cluster.proxy(Name, 'sidecar', '--for', Name)).child.pid!
  }

  async stop(): Promise<void> {
    for (const peer of this.peers) peer.close()
    await this.cluster.stop()
  }
}
