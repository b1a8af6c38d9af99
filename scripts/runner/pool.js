// Runs jobs concurrently, in the given order. Many tests mostly wait, so a further job starts whenever the processors have idle time.
import { cpus } from 'node:os'
import { setTimeout as delay } from 'node:timers/promises'
import { printResult } from './report.js'

const lanes = { least: 3, most: 10, idleShare: 0.15, everyMs: 200 }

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
  const running = new Set()
  const startNext = () => {
    if (left.length === 0) return
    const ended = run(left.shift()).then(() => {
      running.delete(ended)
      if (running.size < lanes.least) startNext()
    })
    running.add(ended)
  }
  for (let i = 0; i < lanes.least; i++) startNext()
  while (left.length > 0) if ((await idleShare()) > lanes.idleShare && running.size < lanes.most) startNext()
  await Promise.all(running)
  for (const job of jobs.filter(each => each.isAlone)) await run(job)
  return results
}
