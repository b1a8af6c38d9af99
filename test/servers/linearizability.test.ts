// Keys, transactions and locks are linearizable under faults, also while sessions end beside their own acquisitions (test/interop/kv-histories).
// It runs only with ISTHMUS_DEEP=1. ISTHMUS_SEED repeats the choices of a run, and ISTHMUS_SECONDS sets its length.
import { spawnSync } from 'node:child_process'
import { join } from 'node:path'
import t from 'tap'
import { skipWithoutEtcd } from '../support/etcd.ts'
import { buildGoProgram, loudly } from '../support/go-program.ts'
import { cliPath } from '../support/processes.ts'
import { runSeed } from '../support/seeded.ts'
import { temporaryDirectory } from '../support/temporary-directory.ts'
import { missingForNetwork } from './network.ts'

const seed = String(runSeed)
const seconds = process.env['ISTHMUS_SECONDS'] ?? '120'
const directory = temporaryDirectory('histories')
const program = join(directory, 'kv-histories')

async function missing(): Promise<string | undefined> {
  const untried = 'linearizability was not tested'
  const reason = missingForNetwork({ needsRoot: true })
  return reason === undefined ? buildGoProgram('kv-histories', program, untried) : `${reason}: ${untried}`
}
const skip = process.env['ISTHMUS_DEEP'] === '1' ? loudly(await missing()) : 'needs ISTHMUS_DEEP=1'

for (const [store, servers, skipStore] of [
  ['LMDB', '1', false],
  ['etcd', '3', skipWithoutEtcd],
] as const) {
  t.test(`histories on ${store} are linearizable`, { skip: skip || skipStore }, t => {
    const inside = [
      'sh',
      '-c',
      'ip link set lo up && exec "$@"',
      'sh',
      program,
      '-overlap',
      '-servers',
      servers,
      '-seed',
      seed,
      '-seconds',
      seconds,
    ]
    const env = { ...process.env, ISTHMUS: cliPath, ISTHMUS_OWN_NETWORK: '1' }
    const run = spawnSync('unshare', ['--net', '--pid', '--fork', '--kill-child', '--mount-proc', ...inside], { env, encoding: 'utf8' })
    t.comment(JSON.stringify({ store, result: run.stdout.trim() }))
    t.equal(run.status, 0, `no history is wrong or undecided with ISTHMUS_SEED=${seed} ${run.stderr}`)
    t.end()
  })
}
