/** Several servers of one cluster in one process, each with its HTTP API. They share an embedded store, so no other program is needed. */
import { wireAgent, type WiredAgent } from '../../../src/agent/server-agent.ts'
import { loadConfig } from '../../../src/agent/config/load.ts'
import type { AgentSettings } from '../../../src/agent/config/schema.ts'
import { httpOptions } from '../../../src/agent/wiring/listeners/http-api.ts'
import { startHttpServer } from '../../../src/agent/apis/http/server.ts'
import { openEmbeddedStore } from '../../../src/agent/state/store/embedded.ts'
import type { Migration } from '../../../src/agent/state/store/migration.ts'
import { catalogFloors } from '../../../src/agent/state/catalog/floors.ts'
import type { Clock } from '../../../src/lib/clock.ts'
import { silentLogger } from '../../../src/lib/log.ts'
import { LateStore } from '../late-store.ts'

export interface OneOfSeveral extends WiredAgent {
  /** `http://127.0.0.1:PORT`. */
  url: string
  /** The store as this server sees it. */
  view: LateStore
}

export interface SeveralServers {
  /** Starts another one. `migrations` are those of another build. */
  start(name: string, migrations?: readonly Migration[]): Promise<OneOfSeveral>
  close(): Promise<void>
}

/** `settings` are those of a configuration file, for all of them; `lateMs`: so late they hear of what others write, if they do not ask. */
export async function severalServers({
  clock,
  settings = {},
  lateMs = 0,
}: { clock?: Clock; settings?: AgentSettings; lateMs?: number } = {}): Promise<SeveralServers> {
  const logger = silentLogger()
  const store = await openEmbeddedStore({ dir: undefined, logger, floors: catalogFloors, ...(clock && { clock }) })
  const started: WiredAgent[] = []
  return {
    async start(name, migrations) {
      const config = loadConfig({
        dev: true,
        settings: {
          node_name: name,
          encrypt: Buffer.alloc(32, 1).toString('base64'),
          ports: { grpc: -1, grpc_tls: 0, http: -1, dns: -1, server: 0 },
          ...settings,
        },
      })
      const view = new LateStore(store, { lateMs })
      const server = await wireAgent(config, {
        logger,
        openEngine: () => Promise.resolve(view),
        ...(clock && { clock }),
        ...(migrations && { migrations }),
      })
      started.push(server)
      const http = await startHttpServer({ listen: { host: '127.0.0.1', port: 0 }, agent: server.parts, logger, ...httpOptions(config) })
      server.closing.keep(http, each => each.close())
      await server.parts.nodes.start(http.serve)
      return { ...server, view, url: `http://127.0.0.1:${http.port}` }
    },
    async close() {
      for (const each of started) await each.closing.close()
      await store.close()
    },
  }
}
