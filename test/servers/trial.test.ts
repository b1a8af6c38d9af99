// Ten minutes in which every 15 s a server or a member of etcd is killed, frozen or cut off: no acknowledged write is lost, each answer is one that a single
// server would give, no lock is held twice, and no request through two sidecars fails. ISTHMUS_SEED repeats the faults of a run.
import { join } from 'node:path'
import t, { type Test } from 'tap'
import { skipWithoutEtcd } from '../support/etcd.ts'
import { fakeClockLibrary } from '../support/fake-clock-library.ts'
import { buildGoProgram, loudly } from '../support/go-program.ts'
import { runSeed as seed } from '../support/seeded.ts'
import { temporaryDirectory } from '../support/temporary-directory.ts'
import { missingForNetwork } from './network.ts'
import { runTrial, type TrialOptions } from './trial.ts'

const seconds = 600
const directory = temporaryDirectory('judge')
const judge = join(directory, 'judge')
t.setTimeout((seconds + 900) * 1000)

async function missing(): Promise<string | undefined> {
  if (skipWithoutEtcd) return skipWithoutEtcd
  const untried = 'several servers were not tried under faults'
  const reason = missingForNetwork()
  return reason === undefined ? buildGoProgram('linearizability', judge, untried) : `${reason}: ${untried}`
}

const skip = process.env['ISTHMUS_DEEP'] === '1' ? loudly(await missing()) : 'it takes ten minutes: set ISTHMUS_DEEP=1'

async function judged(t: Test, options: Pick<TrialOptions, 'seconds' | 'clocks'>): Promise<void> {
  t.comment(`ISTHMUS_SEED=${seed}`)
  const found = await runTrial({ seed, everySeconds: 15, judge, ...options }, text => t.comment(text.trim()))
  const { operations, verdict, surprises, requests } = found
  t.comment(JSON.stringify(operations))
  t.same(verdict.faults, [])
  t.same(surprises, [])
  t.same(requests.failed, [])
  t.ok(verdict.operations > 50 * options.seconds, `${verdict.operations} operations`)
  t.ok(requests.sent > 100 * options.seconds, `${requests.sent} requests`)
}

t.test('several servers under load and faults', { skip }, t => judged(t, { seconds }))

const noClocks = fakeClockLibrary === undefined && 'libfaketime is not installed'
t.test('the same with clocks that are 10 s apart', { skip: skip || noClocks }, t =>
  judged(t, { seconds: 60, clocks: ['+10s', '+0s', '+0s'] }),
)
