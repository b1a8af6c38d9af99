/** Faults that run alone, between rounds, because their expected outcome would not hold beside other faults. */
import { renameSync, rmSync } from 'node:fs'
import { join } from 'node:path'
import { setTimeout as delay } from 'node:timers/promises'
import { linkLimits } from '../../src/proxy/link/timing.ts'
import { until } from '../support/until.ts'
import { save } from './backups.ts'
import { pathText, type Path } from './calls.ts'
import { grant, probeRules, revoke } from './changes.ts'
import type { Dice } from './dice.ts'
import { dropPackets, faults, vanish } from './faults.ts'
import { count, counts, note, violation } from './journal.ts'
import { ruleOf, rulesOn } from './policy.ts'
import { settle } from './settle.ts'
import { recoveryMs, type Site } from './site.ts'
import type { Supervised } from './supervised.ts'
import { pathsTo, probe, sendRandomCalls } from './traffic.ts'

/** Exceeds the longest pause between a proxy's attempts to reach its server. */
const reconnectMs = 15_000

async function openPartnerPath(site: Site, service: string, dice: Dice): Promise<Path> {
  const path = dice.pick(pathsTo(site).filter(each => each.service === service && each.from.site === site.peer))
  for (const rule of rulesOn(path)) await grant(rule)
  await site.retry(`${pathText(path)} works`, async () => (await probe(path, '/private')).outcome === 'allowed')
  return path
}

/** Replaces the server from a backup, revokes a share there, and boots the former server at the same address. */
export async function replaceServer(site: Site, dice: Dice): Promise<void> {
  const server = site.process('server')
  const move = (from: string, to: string) => renameSync(join(site.directory, from), join(site.directory, to))
  const rule = ruleOf(await openPartnerPath(site, 'a', dice))
  await save(site)
  note(`FAULT the server of ${site.name} is replaced`)
  await server.stop('SIGKILL')
  move('data', 'former-data')
  await site.runUntilDone(`${server.args.join(' ')} --restore-snapshot backup.tgz`)
  server.start()
  await revoke(rule)
  await settle([site, site.peer])

  note(`FAULT the former server of ${site.name} boots`)
  await server.stop('SIGKILL')
  move('data', 'present-data')
  move('former-data', 'data')
  server.start()
  await site.retry('the former server answers', () => site.api('GET', '/v1/agent/self'))
  for (let ms = 0; ms < reconnectMs; ms += 500) await delay(500).then(() => probeRules([rule], 'probes while a replaced server runs'))
  if ((await site.run('check')).code === 0) violation('check passes on a replaced server', site.name)

  note(`HEALED the present server of ${site.name} returns`)
  await server.stop('SIGKILL')
  rmSync(join(site.directory, 'data'), { recursive: true })
  move('present-data', 'data')
  server.start()
  await settle([site, site.peer])
}

type Heal = () => unknown

function freeze(target: Supervised): Heal {
  target.signal('SIGSTOP')
  return () => target.signal('SIGCONT')
}

/** Each of these makes all calls of the peer to the site's service c fail. */
const outages: Record<string, (site: Site) => Heal | Promise<Heal>> = {
  'the gateway hangs': site => freeze(site.process('gateway')),
  'the sidecar hangs': site => freeze(site.process('c')),
  "the gateway's port is cut": site => dropPackets([site.ports.gateway]),
  "the sidecar's host vanishes": site => vanish([site.process('c')]),
  "the app's port is cut": site => dropPackets([site.members.find(each => each.service === 'c')!.appPort!]),
}

let drills = 0

/** `check` must pass before an outage, and must not keep passing at either site while an allowed call keeps failing. */
export async function checkDuringOutage(site: Site, dice: Dice): Promise<void> {
  const path = await openPartnerPath(site, 'c', dice)
  const sites = [site, site.peer]
  // A declared upstream whose share has ended also fails the check.
  for (const rule of sites.flatMap(pathsTo).flatMap(each => (each.from.service === 'c' ? rulesOn(each) : []))) await grant(rule)
  const isGreen = async (each: Site) => (await each.run('check')).code === 0
  for (const each of sites) await until(`check passes at ${each.name}`, () => isGreen(each), recoveryMs, 5000)
  const [name, inflict] = Object.entries(outages)[drills++ % Object.keys(outages).length]!
  note(`FAULT at ${site.name}, ${name}`)
  const heal = await inflict(site)
  const calling = setInterval(() => void probe(path, '/private'), 500)
  for (const each of sites)
    await until('check fails', async () => !(await isGreen(each)), recoveryMs / 2, 4000).then(
      () => count('outages that check reported'),
      () => violation('check passes while an allowed call keeps failing', `at ${each.name}: ${pathText(path)}; ${name}`),
    )
  clearInterval(calling)
  note(`HEALED at ${site.name}, ${name}`)
  await heal()
  await settle(sites)
}

const quietFaults = faults.filter(each => ['cut', 'a host vanishes', 'kill', 'rotate the root'].includes(each.name))

/** Lets the links become quiet, so that they are seldom pinged. A fault then begins before the first calls. */
export async function inflictWhileQuiet(sites: Site[], dice: Dice): Promise<void> {
  await delay(linkLimits.quietMs + 10_000)
  const fault = quietFaults[(counts['faults on quiet links'] ?? 0) % quietFaults.length]!.run(dice.pick(sites), dice.fork())
  await delay(300)
  const stop = new AbortController()
  const traffic = Array.from({ length: 8 }, () => sendRandomCalls(sites, dice.fork(), stop.signal))
  await fault
  await settle(sites)
  stop.abort()
  await Promise.all(traffic)
  count('faults on quiet links')
}
