/** A store in a temporary directory with the tables and the writers of the catalog over it. */
import { Backup } from '../../../src/agent/state/backup/backup.ts'
import { Catalog } from '../../../src/agent/state/catalog/catalog.ts'
import { ConfigEntries } from '../../../src/agent/state/catalog/entries/config-entries.ts'
import { KvStore } from '../../../src/agent/state/kv/kv.ts'
import { Sessions } from '../../../src/agent/state/kv/sessions.ts'
import { Tables } from '../../../src/agent/state/catalog/tables/tables.ts'
import { Transactions } from '../../../src/agent/state/kv/transactions.ts'
import { secretsOf } from '../../../src/agent/state/catalog/keys.ts'
import { openStore } from '../../../src/agent/state/catalog/open-store.ts'
import type { Store } from '../../../src/agent/state/store/store.ts'
import { openSealedStore } from '../../../src/agent/state/store/open-sealed.ts'
import { systemClock, type Clock } from '../../../src/lib/clock.ts'
import { silentLogger } from '../../../src/lib/log.ts'
import { temporaryDirectory } from '../temporary-directory.ts'

export interface CatalogScene {
  store: Store
  tables: Tables
  catalog: Catalog
  configEntries: ConfigEntries
  kv: KvStore
  sessions: Sessions
  transactions: Transactions
  backup: Backup
  /** Closes everything and opens it again over the same directory. */
  reopen: () => Promise<void>
  close: () => Promise<void>
}

/** Leases run by `clock`; everything else by the system's. */
export async function catalogScene(clock: Clock = systemClock): Promise<CatalogScene> {
  const dir = temporaryDirectory('catalog')
  const open = async () => {
    const store = await openSealedStore({ dir, logger: silentLogger(), secretsOf, openEngine: options => openStore({ ...options, clock }) })
    const tables = await Tables.open(store)
    const node = { id: 'n', address: '127.0.0.1:1' }
    return {
      store,
      tables,
      catalog: new Catalog({ store, tables, datacenter: 'dc1' }),
      configEntries: new ConfigEntries({ store, tables, datacenter: 'dc1' }),
      kv: new KvStore({ store, tables }),
      sessions: new Sessions({ store, tables, clock: systemClock, logger: silentLogger() }),
      transactions: new Transactions({ store, tables, datacenter: 'dc1' }),
      backup: new Backup({
        datacenter: 'dc1',
        store,
        tables,
        clock: systemClock,
        node: { ...node, name: 'alpha' },
        isAlone: true,
        maxUnpackedBytes: 1 << 30,
        logger: silentLogger(),
        prepareRestore: () => () => Promise.resolve(),
        onNewKey: () => {},
      }),
    }
  }
  const shut = async () => {
    scene.sessions.close()
    scene.tables.close()
    await scene.store.close()
  }
  const scene: CatalogScene = {
    ...(await open()),
    async reopen() {
      await shut()
      Object.assign(scene, await open())
    },
    async close() {
      await shut()
    },
  }
  return scene
}
