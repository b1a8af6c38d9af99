// Runs jobs concurrently. A few fixed lanes take them from the front of the list, where the long ones belong. Many tests mostly wait, so idle processor
// time is filled from the end of the list: those jobs are short, and are gone soon after the long ones become busy again.
import { cpus } from 'node:os'
import { setTimeout as delay } from 'node:timers/promises'
import { printResult } from './report.js'

const lanes = { fixed: 3, fillers: 4, idleShare: 0.15, everyMs: 300 }

async function idleShare() {
  const idleMs = () => cpus().reduce((sum, { times }, _, all) => sum + times.idle / all.length, 0)
  const before = idleMs()
  await delay(lanes.everyMs)
  return (idleMs() - before) / lanes.everyMs
}

/** A job has `run()`, which resolves with a result as described in report.js. Jobs with `isAlone` run last, one at a time. */
export async function runJobs(jobs) {
  const results = []
  const run = async job => {
    const result = await job.run()
    results.push(result)
    printResult(result)
  }
  const left = jobs.filter(job => !job.isAlone)
  const fixed = Array.from({ length: lanes.fixed }, async () => {
    while (left.length > 0) await run(left.shift())
  })
  const fillers = new Set()
  while (left.length > 0) {
    const isIdle = (await idleShare()) > lanes.idleShare
    if (!isIdle || left.length === 0 || fillers.size >= lanes.fillers) continue
    const ended = run(left.pop()).then(() => fillers.delete(ended))
    fillers.add(ended)
  }
  await Promise.all([...fixed, ...fillers])
  for (const job of jobs.filter(each => each.isAlone)) await run(job)
  return results
}
