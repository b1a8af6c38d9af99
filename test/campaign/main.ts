/**
 * Runs one campaign in a network of its own (campaign.test.ts). The argument is `Options` as JSON, and the output is `Result` as JSON.
 * A round runs all operations and faults under traffic. After each round the faults are gone, and every path must agree with the model.
 */
import { setTimeout as delay } from 'node:timers/promises'
import { Network } from '../servers/network.ts'
import { save } from './backups.ts'
import { droppedRules, grant, revoke } from './changes.ts'
import { checkArrivals } from './checker.ts'
import { Dice } from './dice.ts'
import { checkDuringOutage, inflictWhileQuiet, replaceServer } from './drills.ts'
import { faults, type Fault } from './faults.ts'
import { resolveOnce } from './held-addresses.ts'
import { count, counts, directory, violation, violations } from './journal.ts'
import { operations, restoreRevokedShare, revocations, type Operation } from './operations.ts'
import { storedRulesOf } from './policy.ts'
import { startSites } from './scene.ts'
import { settle } from './settle.ts'
import type { Site } from './site.ts'
import { sendRandomCalls } from './traffic.ts'
import { stopEvicted } from './workloads.ts'

export interface Options {
  seed: number
  /** A new round begins until this time has passed. There is at least one. */
  seconds: number
  /** Adds the faults of drills.ts to each round. */
  hasDrills?: boolean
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
const { seed, seconds, hasDrills, droppedCaller } = JSON.parse(process.argv[2]!) as Options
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

async function writeEveryRule(sites: Site[], isGranted: () => boolean): Promise<void> {
  for (const rule of sites.flatMap(storedRulesOf)) await (isGranted() ? grant(rule) : revoke(rule))
}

async function runCampaign(): Promise<void> {
  const dice = new Dice(seed)
  const sites = await startSites()
  await writeEveryRule(sites, () => true)
  for (const each of sites.flatMap(site => site.members)) if (each.heldAddresses) await resolveOnce(each)
  await settle(sites)
  await Promise.all(sites.map(save))
  for (const rule of sites.flatMap(storedRulesOf)) if (rule.caller === droppedCaller) droppedRules.add(rule)
  const endMs = performance.now() + seconds * 1000
  do {
    if (hasDrills) await inflictWhileQuiet(sites, dice.fork())
    if (hasDrills) await checkDuringOutage(dice.pick(sites), dice.fork())
    await runRound(sites, dice.fork())
    if (hasDrills) await replaceServer(dice.pick(sites), dice.fork())
  } while (performance.now() < endMs)
  // The output of a restore is not checked if a fault made it repeat, which may have happened at both sites.
  if (!droppedCaller && !counts['revoked shares named by a restore']) await restoreRevokedShare(sites[0]!, dice.fork())
  await writeEveryRule(sites, () => dice.chance(0.5))
  await settle(sites)
}

// This throws outside a namespace of the campaign's own, where the faults would change the firewall of the host.
void new Network()
await runCampaign().catch((error: unknown) => violation('the campaign cannot continue', String(error)))
checkArrivals()
const planned = [...chosenOperations.map(each => `operation: ${each.name}`), ...chosenFaults.map(each => `fault: ${each.name}`)]
// All other processes of the namespace end with this one.
process.stdout.write(JSON.stringify({ counts, violations, planned, directory } satisfies Result), () => process.exit(0))
