// Years pass for two peered clusters, with absences across root renewals, skew and wrong clocks. Nobody repairs anything, and calls work after each stage.
// One year, or twelve with ISTHMUS_DEEP.
import { setTimeout as delay } from 'node:timers/promises'
import t from 'tap'
import { dayMs, minuteMs, needsFaketime, startWorld, type Host, type Server } from './world.ts'

const isDeep = process.env['ISTHMUS_DEEP'] === '1'
/** Each root is renewed while the peer is absent. In the long form, west has the default lifetime. */
const rootYears = isDeep ? { east: 4.25, west: 10 } : { east: 1.9, west: 2.5 }
/** How long a wrong clock lasts. In the long form, every periodic job sees it. */
const wrongForMs = isDeep ? 65_000 : 3000

t.test(
  `${isDeep ? 'twelve years' : 'a year'} without an operator`,
  { ...needsFaketime, timeout: isDeep ? 3_500_000 : 850_000 },
  async t => {
    const { west, east, gate, box, app, hosts, calls, works, patiently } = await startWorld(end => t.teardown(end), rootYears)
    let passedMs = 0
    let stages = 0
    const renewals = { west: 0, east: 0 }

    async function check(stage: string): Promise<void> {
      const name = `day ${Math.round(passedMs / dayMs)}, ${stage}`
      const waited = await works(name)
      stages += 1
      t.pass([name, ...waited].join('; '))
    }

    /** All hosts are off while the time passes. */
    async function pass(days: number, ahead: readonly Host[] = []): Promise<void> {
      for (const host of hosts) await host.powerOff()
      passedMs += days * dayMs
      for (const host of hosts) host.setClock(passedMs + (ahead.includes(host) ? 30 * minuteMs : 0))
    }

    /** Only `server` runs now and then. All others return after a year. */
    async function absence(server: Server): Promise<void> {
      const before = await server.root()
      for (const days of [183, 182]) {
        await pass(days)
        server.boot('agent')
        await patiently(`${server.name} has a root that is not due`, async () => {
          const { Roots } = await server.api<{ Roots: { Active: boolean; NotAfter: string }[] }>('GET', '/v1/connect/ca/roots')
          const leftDays = (Date.parse(Roots.find(root => root.Active)!.NotAfter) - Date.now() - passedMs) / dayMs
          return leftDays > 365 * Math.min(2, rootYears[server.name as 'west'] / 2)
        })
      }
      const isRenewed = (await server.root()) !== before
      if (isRenewed) renewals[server.name as 'west'] += 1
      await check(`all but ${server.name} were off for a year${isRenewed ? ', in which it renewed its root' : ''}`)
    }

    /** All certificates are issued under the skew. Then the clocks are corrected under traffic. */
    async function skew(ahead: readonly Host[]): Promise<void> {
      const names = ahead.map(host => host.name).join(', ')
      await pass(4, ahead)
      await check(`${names} are 30 minutes ahead`)
      const statuses: number[] = []
      for (let round = 0; round < 20; round += 1) {
        if (round === 5) for (const host of ahead) host.setClock(passedMs)
        statuses.push(await calls.webToApi(), await calls.apiToWeb())
        await delay(isDeep ? 1000 : 200)
      }
      t.same(new Set(statuses), new Set([200]), `no call is lost while the clocks of ${names} are ahead and then corrected`)
    }

    async function wrongClock(wrong: readonly Host[], days: number, when: 'at a start' | 'while running'): Promise<void> {
      for (const host of wrong) {
        if (when === 'at a start') await host.powerOff()
        host.setClock(passedMs + days * dayMs)
        host.boot()
      }
      for (const server of [west, east]) await server.root()
      await delay(wrongForMs)
      for (const host of wrong) host.setClock(passedMs)
      await delay(2000)
      await check(`the clock of ${wrong.map(host => host.name).join(', ')} was off by ${days} days ${when}`)
    }

    /** The hosts are suspended, or their clocks run fast. */
    async function sleep(days: number): Promise<void> {
      passedMs += days * dayMs
      for (const host of hosts) host.setClock(passedMs)
      await delay(2000)
      await check(`${days} days passed while all ran`)
    }

    /** What happens after the absence of each year. A server that is years ahead renews its root for as many years, so that comes late. */
    const incidents: (() => Promise<void>)[][] = [
      [() => skew([west, app]), () => wrongClock([west], -4000, 'at a start'), () => wrongClock([box, app], 400, 'while running')],
      [() => skew([east, gate, box]), () => wrongClock([east], 30, 'at a start'), () => wrongClock([west], -30, 'while running')],
      [() => wrongClock([west], 400, 'while running'), () => sleep(10)],
      [() => wrongClock([gate, box, app], -4000, 'at a start')],
      [() => wrongClock([east], -4000, 'while running')],
      [() => wrongClock([gate, box, app], 4000, 'at a start')],
      [() => wrongClock([east], -30, 'at a start'), () => skew([west, gate, box])],
      [() => wrongClock([gate, box, app], -400, 'while running'), () => skew([east, app])],
      [() => wrongClock([west], 4000, 'at a start')],
      [() => wrongClock([east], 4000, 'while running'), () => sleep(30)],
      [() => wrongClock(hosts, -4000, 'at a start'), () => skew([west, app])],
      [() => wrongClock(hosts, 4000, 'while running'), () => skew([east, gate, box])],
    ]
    for (const [year, ofYear] of incidents.slice(0, isDeep ? 12 : 1).entries()) {
      await absence(year % 2 === 0 ? east : west)
      for (const incident of ofYear) await incident()
    }
    if (!isDeep) await wrongClock([east], 4000, 'at a start')
    await pass(4)
    await check('all certificates are new')
    t.ok(renewals.east > 0, 'east has renewed its root while all others were absent')
    // In CI: e2e/security/roots.
    if (isDeep) t.ok(renewals.west > 0, 'so has west')
    t.comment(JSON.stringify({ days: passedMs / dayMs, stages, renewals, exits: hosts.flatMap(host => host.exits) }))
  },
)
