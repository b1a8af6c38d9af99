/** The first start with data of an earlier release may be killed at any moment: the next one finds every record, with its revisions. */
import { spawn } from 'node:child_process'
import { cpSync, rmSync } from 'node:fs'
import { join } from 'node:path'
import { fileURLToPath } from 'node:url'
import t from 'tap'
import { openClusterStore } from '../../../../src/agent/state/catalog/open-cluster-store.ts'
import { openEmbeddedStore } from '../../../../src/agent/state/store/embedded.ts'
import type { Op } from '../../../../src/agent/state/store/store.ts'
import { silentLogger } from '../../../../src/lib/log.ts'
import { temporaryDirectory } from '../../../support/temporary-directory.ts'

const logger = silentLogger()
const opener = fileURLToPath(new URL('./opener.js', import.meta.url))
const deep = process.env['ISTHMUS_DEEP'] === '1'
const records = deep ? 100_000 : 4000

/** Opens the store in another process; resolves with how long it took after the program was loaded. */
function open(dir: string, killAfterMs?: number): Promise<{ ms: number; wasKilled: boolean }> {
  return new Promise((resolve, reject) => {
    const child = spawn(process.execPath, [opener, dir], { env: { PATH: process.env['PATH'] ?? '' }, stdio: ['ignore', 'pipe', 'inherit'] })
    let began = 0
    let ms = 0
    child.stdout.on('data', (chunk: Buffer) => {
      if (chunk.includes('opening')) {
        began = performance.now()
        if (killAfterMs !== undefined) setTimeout(() => child.kill('SIGKILL'), killAfterMs)
      }
      if (chunk.includes('open\n')) ms = performance.now() - began
    })
    child.on('error', reject)
    child.on('close', (_code, signal) => resolve({ ms, wasKilled: signal === 'SIGKILL' }))
  })
}

t.test('a first start that is killed at any moment loses nothing', async t => {
  const scratch = temporaryDirectory('upgrade')
  const old = await openEmbeddedStore({ dir: join(scratch, 'old'), logger })
  for (let i = 0; i < records; i += 1000) {
    const keys = Array.from({ length: 1000 }, (_, k) => (i + k === 7 ? 'ca-key/x' : `kv/${i + k}`))
    await old.txn({ ops: keys.map((key): Op => ({ op: 'put', key, value: Buffer.from(`{"value":"${'x'.repeat(300)}"}`) })) })
  }
  const before = await old.list('')
  await old.close()
  const copy = (name: string): string => {
    cpSync(join(scratch, 'old'), join(scratch, name), { recursive: true })
    return join(scratch, name)
  }

  const { ms } = await open(copy('whole'))
  t.ok(ms > 0)
  let killed = 0
  const moments = [0, 0.2, 0.4, 0.6, 0.8]
  for (const moment of moments) {
    const dir = copy(`at-${moment}`)
    if ((await open(dir, ms * moment)).wasKilled) killed += 1
    const store = await openClusterStore({ dir, logger })
    const { entries, revision } = await store.list('')
    t.equal(revision, before.revision)
    const floors = entries.filter(({ key }) => key.startsWith('floor/'))
    t.same(
      floors.map(({ key, modRevision }) => [key, modRevision]),
      [['floor/all', revision]],
      'all topics continue from the newest revision',
    )
    const same = entries.filter(({ key }) => !key.startsWith('floor/'))
    t.equal(same.length, records)
    t.ok(same.every((entry, i) => isSame(entry, before.entries[i]!)))
    await store.close()
    rmSync(dir, { recursive: true })
  }
  t.ok(killed >= 2, `${killed} of ${moments.length} were killed in time`)
})

function isSame(a: object, b: object): boolean {
  return JSON.stringify(a) === JSON.stringify(b)
}
