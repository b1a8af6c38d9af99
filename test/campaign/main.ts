/**
 * Runs one campaign in a network of its own (campaign.test.ts). The argument is `Options` as JSON, and the output is `Result` as JSON.
 * A round runs all operations and faults under traffic. After each round the faults are gone, and every path must agree with the model.
 */
import { setTimeout as delay } from 'node:timers/promises'
import { Network } from '../servers/network.ts'
import { until } from '../support/until.ts'
import { save } from './backups.ts'
import { arrivals, pathText, type Path } from './calls.ts'
import { confirmAll, droppedRules, grant, revoke } from './changes.ts'
import { breachOf, checkArrivals } from './checker.ts'
import { Dice } from './dice.ts'
import { faults, type Fault } from './faults.ts'
import { count, counts, directory, note, violation, violations } from './journal.ts'
import { operations, restoreRevokedShare, revocations, type Operation } from './operations.ts'
import { rulesOn, storedRulesOf } from './policy.ts'
import { startSites } from './scene.ts'
import { recoveryMs, type Site } from './site.ts'
import { pathsTo, probe, sendRandomCalls } from './traffic.ts'
import { stopEvicted } from './workloads.ts'

export interface Options {
  seed: number
  /** A new round begins until this time has passed. There is at least one. */
  seconds: number
  /** Makes the run a control: it has only revocations and no faults, and those of this caller are dropped. */
  droppedCaller?: string
}

export interface Result {
  counts: Record<string, number>
  violations: Record<string, string[]>
  /** The names of all operations and faults. Each has a counter once it has run. */
  planned: string[]
  /** Has the logs. It is removed unless a run that is no control has violations. */
  directory: string
}

const concurrentCalls = 16
const { seed, seconds, droppedCaller } = JSON.parse(process.argv[2]!) as Options
const [chosenOperations, chosenFaults] = droppedCaller ? [revocations, []] : [operations, faults]

async function operate(site: Site, schedule: Operation[], dice: Dice): Promise<void> {
  for (const { name, run } of schedule) {
    await delay(dice.between(100, 700))
    await run(site, dice.fork())
    count(`operation: ${name}`)
  }
}

async function inflict(sites: Site[], schedule: Fault[], dice: Dice): Promise<void> {
  for (const { name, run } of schedule) {
    await delay(dice.between(1000, 6000))
    await run(dice.pick(sites), dice.fork())
    count(`fault: ${name}`)
  }
}

async function runRound(sites: Site[], dice: Dice): Promise<void> {
  const stop = new AbortController()
  const traffic = Array.from({ length: concurrentCalls }, () => sendRandomCalls(sites, dice.fork(), stop.signal))
  const schedule = dice.schedule(chosenFaults)
  const halves = [schedule.splice(0, schedule.length >> 1), schedule]
  await Promise.all([
    ...sites.map(site => operate(site, dice.schedule(chosenOperations), dice.fork())),
    ...halves.map(half => inflict(sites, half, dice.fork())),
  ])
  // A process that has ended by itself is already a violation. Start it again, or its paths would fail, too.
  for (const site of sites) for (const each of site.processes) if (!each.mayExit) each.start()
  await settle(sites)
  stop.abort()
  await Promise.all(traffic)
  await Promise.all(sites.map(stopEvicted))
  count('rounds')
}

/** The mesh must converge without any further write. Once the proxies have confirmed that, no revoked grant admits a call any more. */
async function settle(sites: Site[]): Promise<void> {
  note('settling')
  await awaitAgreement(sites)
  await Promise.all(sites.map(confirmAll))
  await awaitAgreement(sites)
  checkArrivals()
}

async function awaitAgreement(sites: Site[]): Promise<void> {
  let left = sites.flatMap(pathsTo)
  const probeLeft = async () => {
    const agreed = await Promise.all(left.map(agrees))
    left = left.filter((_, i) => !agreed[i])
    return left.length === 0
  }
  await until('all paths agree', probeLeft, recoveryMs, 300).catch(() => {
    for (const path of left) violation('no convergence', `${pathText(path)} should be ${isOpen(path, Date.now()) ? 'open' : 'closed'}`)
  })
}

function isOpen(path: Path, ms: number): boolean {
  return rulesOn(path).every(rule => rule.storedAt(ms))
}

async function agrees(path: Path): Promise<boolean> {
  const { call, outcome } = await probe(path, '/public/x')
  if (isOpen(path, call.beganMs)) return outcome === 'allowed'
  // The checker reports a breach, so waiting for that path to close would add nothing.
  return outcome === 'refused' || arrivals.some(each => each.call === call && breachOf(each))
}

async function writeEveryRule(sites: Site[], isGranted: () => boolean): Promise<void> {
  for (const rule of sites.flatMap(storedRulesOf)) await (isGranted() ? grant(rule) : revoke(rule))
  await settle(sites)
}

async function runCampaign(): Promise<void> {
  const dice = new Dice(seed)
  const sites = await startSites()
  await writeEveryRule(sites, () => true)
  await Promise.all(sites.map(save))
  for (const rule of sites.flatMap(storedRulesOf)) if (rule.caller === droppedCaller) droppedRules.add(rule)
  const endMs = performance.now() + seconds * 1000
  do await runRound(sites, dice.fork())
  while (performance.now() < endMs)
  // The output of a restore is not checked if a fault made it repeat, which may have happened at both sites.
  if (!droppedCaller && !counts['shares named by a restore']) await restoreRevokedShare(sites[0]!, dice.fork())
  await writeEveryRule(sites, () => dice.chance(0.5))
}

// This throws outside a namespace of the campaign's own, where the faults would change the firewall of the host.
void new Network()
await runCampaign().catch((error: unknown) => violation('the campaign cannot continue', String(error)))
checkArrivals()
const planned = [...chosenOperations.map(each => `operation: ${each.name}`), ...chosenFaults.map(each => `fault: ${each.name}`)]
// All other processes of the namespace end with this one.
process.stdout.write(JSON.stringify({ counts, violations, planned, directory } satisfies Result), () => process.exit(0))
