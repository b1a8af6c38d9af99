/** How long a vendor's customers need to come back after a restore on a new host, and after every cluster has replaced its root. */
import { rmSync } from 'node:fs'
import { join } from 'node:path'
import { setTimeout as delay } from 'node:timers/promises'
import { apiPath } from '../../src/api-client/api-path.ts'
import { forEachOf } from '../agent-under-test.ts'
import { scratchDirectory } from '../machine/scratch.ts'
import type { Fleet } from './fleet.ts'

/** Waits until calls pass in both directions with every customer for which `isReady` holds. */
async function allBack(fleet: Fleet, beganMs: number, isReady: (number: number) => Promise<boolean>): Promise<string> {
  const seconds = () => ((Date.now() - beganMs) / 1000).toFixed(0)
  const awaitReady = async (number: number) => {
    while (!(await isReady(number))) await delay(1000)
  }
  await forEachOf(fleet.size, awaitReady, 8)
  const ready = seconds()
  let failed = 0
  const awaitCalls = async (number: number) => {
    for (; !(await fleet.works(number)); failed++) await delay(1000)
  }
  await forEachOf(fleet.size, awaitCalls, 8)
  return `all were up to date after ${ready} s, and had passed calls after ${seconds()} s; ${failed} pairs of calls failed`
}

export async function measureRecovery(fleet: Fleet, size: number, report: (text: string) => void): Promise<void> {
  const peering = (number: number) => fleet.host.client().json('GET', apiPath('/v1/peering/*', `c${number}`))
  await fleet.startVendor()
  await fleet.add()
  await forEachOf(size - 1, () => fleet.add(), 6)
  report(`for comparison, without a change: ${await allBack(fleet, Date.now(), () => Promise.resolve(true))}`)

  const backup = join(scratchDirectory(), 'backup.snap')
  await fleet.run(`snapshot save ${backup}`)
  await fleet.stopVendor()
  rmSync(fleet.host.directory, { recursive: true })
  await fleet.startVendor()
  const restoredMs = Date.now()
  for (const line of [`snapshot restore ${backup}`, 'up']) await fleet.run(line).catch((error: unknown) => report(String(error)))
  const isHeard = (number: number) =>
    peering(number).then(
      each => Date.parse(each.StreamStatus.LastReceive ?? '') >= restoredMs,
      () => false,
    )
  report(`after a restore, ${await allBack(fleet, restoredMs, isHeard)}`)

  const rotatedMs = Date.now()
  await fleet.run('connect ca rotate')
  const { Roots } = await fleet.host.client().json('GET', '/v1/connect/ca/roots')
  const rootPem = Roots.find(each => each.Active)!.RootCert
  const rotate = async (number: number) => {
    if (!(await fleet.order(number, { kind: 'rotate' }))) throw new Error(`customer ${number} cannot replace its root`)
  }
  await forEachOf(size, rotate, 4)
  const hasNewRoots = async (number: number) =>
    (await peering(number)).PeerCAPems!.length > 1 && fleet.order(number, { kind: 'trusts', rootPem })
  report(`after a new root in every cluster, ${await allBack(fleet, rotatedMs, hasNewRoots)}`)
  await fleet.stopVendor()
}
