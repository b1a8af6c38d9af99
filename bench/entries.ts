/** The time of `isthmus config write --prune` for a directory of 2,000 config entries, on LMDB and on etcd. */
import { execFile } from 'node:child_process'
import { randomBytes } from 'node:crypto'
import { writeFileSync } from 'node:fs'
import { join } from 'node:path'
import { promisify } from 'node:util'
import { startEtcd } from '../test/support/etcd.ts'
import { ClusterProcess } from '../test/support/processes.ts'
import { temporaryDirectory } from '../test/support/temporary-directory.ts'
import { compare } from './agent-under-test.ts'
import { cpuMicros } from './machine/process.ts'

const program = join(import.meta.dirname, '../bin/isthmus.js')
const services = Array.from({ length: 666 }, (_, at) => `service-${at}`)

const intentionsOf = (Name: string, caller: string) => ({
  Kind: 'service-intentions',
  Name,
  Sources: [{ Name: caller, SamenessGroup: 'shop', Permissions: [{ Action: 'allow', HTTP: { PathPrefix: '/v1' } }] }],
})
const entries = [
  { Kind: 'sameness-group', Name: 'shop', IncludeLocal: true, Members: [{ Peer: 'west' }, { Peer: 'north' }] },
  { Kind: 'exported-services', Name: 'default', Services: services.map(Name => ({ Name, Consumers: [{ SamenessGroup: 'shop' }] })) },
  ...services.flatMap(Name => [
    { Kind: 'service-defaults', Name, Protocol: 'http' },
    { Kind: 'service-resolver', Name, Failover: { '*': { SamenessGroup: 'shop' } } },
    intentionsOf(Name, 'web'),
  ]),
]

async function measure(isOnEtcd: boolean): Promise<Record<string, number>> {
  const directory = temporaryDirectory('entries')
  const save = (entry: { Kind: string; Name: string }) =>
    writeFileSync(join(directory, `${entry.Kind}-${entry.Name}.json`), JSON.stringify(entry))
  entries.forEach(save)
  const etcd = isOnEtcd ? await startEtcd() : undefined
  const cluster = await ClusterProcess.startInsecure(
    'east',
    etcd && { store: { etcd: { endpoints: etcd.endpoints } }, encrypt: randomBytes(32).toString('base64') },
  )
  const figures: Record<string, number> = {}
  async function write(what: string, changed: number): Promise<void> {
    const { pid } = cluster.agent.child
    const [startMs, startMicros] = [performance.now(), cpuMicros(pid!)]
    const args = [program, 'config', 'write', '--prune', '--http-addr', `127.0.0.1:${cluster.ports.http}`, directory]
    const { stdout } = await promisify(execFile)(process.execPath, args)
    figures[`${what}, ms`] = performance.now() - startMs
    figures[`${what}, CPU ms of the server`] = (cpuMicros(pid!) - startMicros) / 1000
    const written = stdout.split('\n').filter(line => line.startsWith('Config entry written')).length
    if (written !== changed) throw new Error(`${what} has written ${written} entries instead of ${changed}`)
  }
  try {
    await write('the first write', entries.length)
    await write('an unchanged write', 0)
    save(intentionsOf(services[0]!, 'shop'))
    await write('one edit', 1)
    return figures
  } finally {
    await cluster.stop()
    await etcd?.close()
  }
}

await compare([`${entries.length} entries`, 'LMDB', 'etcd'], 3, measure)
