// The lease of a run, against records in memory. The tests wait for real time, so they run in parallel.
import { setTimeout as delay } from 'node:timers/promises'
import t from 'tap'
import { type OpenRecord, withRecord } from '../../../../src/agent/operations/apply/applied-record.ts'
import type { AppliedEntry } from '../../../../src/mesh/apply/applied-files.ts'
import type { OwnApi } from '../../../../src/agent/operations/apply/own-api.ts'
import { MeshError } from '../../../../src/lib/errors.ts'

t.jobs = 4

function recordsApi(...initial: AppliedEntry[]): OwnApi {
  const entries = new Map(initial.map(each => [each.node, each]))
  let revision = 1
  return (async (method: string, _path: string, body: AppliedEntry) => {
    if (method === 'GET') return structuredClone([...entries.values()])
    if (body.index !== (entries.get(body.node)?.index ?? 0)) throw new MeshError('conflict', 'the record has changed')
    entries.set(body.node, { ...structuredClone(body), index: ++revision })
    return revision
  }) as OwnApi
}

const run = <T>(api: OwnApi, node: string, work: (record: OpenRecord) => Promise<T>, signal = AbortSignal.timeout(30_000)) =>
  withRecord(api, { node, signal }, work)

for (const node of ['first', 'second'])
  void t.test(`a run on the host ${node} does not wait a minute for a silent one on the host first`, async t => {
    const api = recordsApi()
    let isCutOff = false
    const unreliable: OwnApi = (...request) => (isCutOff ? Promise.reject(new Error('cut off')) : api(...request))
    const silent = run(unreliable, 'first', async record => {
      isCutOff = true
      await t.resolves(
        run(api, node, async () => {}),
        'the waiting run gets the lease',
      )
      isCutOff = false
      await record.renew()
    })
    await t.rejects(silent, { code: 'conflict' }, 'the silent run cannot continue')
  })

void t.test('a run keeps its lease during a slow step', async t => {
  const [api, order] = [recordsApi(), [] as string[]]
  let waiting: Promise<unknown> | undefined
  await run(api, 'first', async () => {
    waiting = run(api, 'second', async () => order.push('second'))
    await delay(11_000)
    order.push('first')
  })
  await waiting
  t.same(order, ['first', 'second'])
})
