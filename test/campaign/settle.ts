/** Waits until every path agrees with the model. Call it only while there is no fault. */
import { until } from '../support/until.ts'
import { arrivals, pathText, type Path } from './calls.ts'
import { confirmAll } from './changes.ts'
import { breachOf, checkArrivals } from './checker.ts'
import { note, violation } from './journal.ts'
import { rulesOn } from './policy.ts'
import { recoveryMs, type Site } from './site.ts'
import { pathsTo, probe } from './traffic.ts'

/** The mesh must converge without any further write. Once the proxies have confirmed that, no revoked grant admits a call any more. */
export async function settle(sites: Site[]): Promise<void> {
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
