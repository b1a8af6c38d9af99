/** The engine on etcd: the tests for every engine, each under a prefix of its own. */
import { spawn } from 'node:child_process'
import t from 'tap'
import { openEtcdStore } from '../../../../src/agent/state/store/etcd/etcd-store.ts'
import type { FloorRule } from '../../../../src/agent/state/store/store.ts'
import { silentLogger } from '../../../../src/lib/log.ts'
import { skipWithoutEtcd, startEtcd } from '../../../support/etcd.ts'
import { storeCompliance } from './compliance.ts'

const logger = silentLogger()
let count = 0

if (!skipWithoutEtcd) {
  const etcd = await startEtcd()
  t.teardown(() => etcd.close())
  const open = async (options: { floors?: FloorRule }) => {
    count += 1
    const store = await openEtcdStore({ endpoints: etcd.endpoints, prefix: `test-${count}`, logger, ...options })
    return { store, close: () => store.close() }
  }
  storeCompliance('etcd', open, { sharesRevisions: true })

  t.test('a process that starts before etcd waits for it', async t => {
    const late = await startEtcd()
    t.teardown(() => late.close())
    const [member] = late.members
    await member!.stop()
    const program = `
      const { openEtcdStore } = await import('${new URL('../../../../src/agent/state/store/etcd/etcd-store.js', import.meta.url).href}')
      const store = await openEtcdStore({ endpoints: ['${member!.endpoint}'], prefix: 'late', logger: { debug() {} } })
      await store.close()
      process.exit(7)`
    // Without NODE_OPTIONS, which would load tap into the process.
    const child = spawn(process.execPath, ['--input-type=module', '-e', program], { env: {}, stdio: 'inherit' })
    const ended = new Promise(resolve => child.once('exit', resolve))
    await new Promise(resolve => setTimeout(resolve, 1000))
    t.equal(child.exitCode, null)
    await member!.start()
    t.equal(await ended, 7)
  })
}
