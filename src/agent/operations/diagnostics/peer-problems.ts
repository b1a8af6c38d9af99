/** Reports why a peering does not work, as far as this side can know it. A partner that has not accepted its invitation is no outage. */
import { X509Certificate } from 'node:crypto'
import { type AdviceText, advised, isthmus, isthmusThere } from '../../../lib/text/advice.ts'
import { sentence } from '../../../lib/text/sentence.ts'
import { holdAdvice, holdCause } from '../../../mesh/peering/hold.ts'
import { unexpectedName } from '../../../mesh/peering/partner-meta.ts'
import type { PeeringHealth } from '../../../mesh/peering/peering-health.ts'
import { type StoredPeering, type TrustBundle, hasEnded, isAway } from '../../../mesh/peering/peering.ts'
import { type PeerCondition, shortTime } from '../../../mesh/diagnostics/traffic-summary.ts'
import { namesExportedTo } from '../../../mesh/routing/exported.ts'
import type { Tables } from '../../state/catalog/tables/tables.ts'
import type { Facts } from './findings.ts'
import { type Found, problemLimits } from './problems.ts'

export function* peerProblems(peers: readonly PeerCondition[], facts: Facts): Generator<Found> {
  for (const condition of peers) {
    const { peer } = condition
    const [stored, health] = [facts.scene.tables.peering(peer).value, facts.peerHealth.get(peer)]
    if (stored?.hold && !hasEnded(stored)) {
      const text = `${peer} is held, and its shares are closed to the new partner, because ${holdCause(stored)}.`
      yield { kind: 'peer-held', severity: 'critical', peer, text, advice: holdAdvice(stored) }
      continue
    }
    if (condition.isGuest || !stored || !health) continue
    const link = { condition, stored, health, ...facts }
    for (const each of [ofCopy(link), ofName(link), ofStream(link) ?? ofTrust(link), ofGateways(condition)])
      if (each) yield { ...each, peer }
    for (const text of health.lostUpdates)
      yield {
        kind: 'update-lost',
        peer,
        text: `Peer ${peer}: ${text}.`,
        advice: advised`See the details: ${isthmus`peering read --name ${peer}`}`,
      }
  }
}

type Link = Facts & { condition: PeerCondition; stored: StoredPeering; health: PeeringHealth }

function renewal({ stored: { name, peerId }, isUp }: Link): AdviceText {
  if (!peerId)
    return isUp
      ? advised`invite it again: ${isthmus`invite ${name} --renew`}`
      : advised`give it a new token: ${isthmus`peering generate-token --name ${name}`}`
  return isUp
    ? advised`ask its operator for a new invitation, and run: ${isthmus`accept FILE --name ${name} --renew`}`
    : advised`ask its operator for a new token, and run: ${isthmus`peering establish --name ${name} --peering-token TOKEN`}`
}

function ofCopy({ stored: { name }, health: { copy, isCopyActive } }: Link): Found | undefined {
  if (!copy && !isCopyActive) return undefined
  return {
    kind: 'peer-copied',
    severity: isCopyActive ? 'critical' : 'warning',
    text: isCopyActive
      ? `Two servers connect with the keys of ${name}, as when a machine was cloned; the copy can make and receive calls.`
      : `A copy of ${name} connected at ${new Date(copy!.atMs).toISOString()}, and may still have valid keys.`,
    advice: advised`Ask its operator. If the copy is theirs and has been stopped: ${isthmus`peering forget-copy --name ${name}`}; otherwise refuse the former keys: ${isthmus`invite ${name} --new-keys`}`,
  }
}

/** Reports an unexpected name that has caused no hold: it was no partner's when the peering was established. */
function ofName({ stored, scene }: Link): Found | undefined {
  const { name } = stored
  const stated = unexpectedName(stored)
  if (stated === undefined || hasEnded(stored)) return undefined
  const isOther = stated !== name && scene.tables.peering(stated).value !== undefined
  return {
    kind: 'peer-misnamed',
    severity: isOther ? 'critical' : 'warning',
    text: `The cluster that has accepted the invitation of ${name} calls itself ${stated}${isOther ? ', which is another partner' : ''}. It has the access of ${name}, and its services pass for those of ${name}.`,
    advice: advised`If it is the right one: ${isthmus`peering update --name ${name} --calls-itself=${stated}`}; otherwise end its access with ${isthmus`peering delete --name ${name}`}, and send ${name} a new invitation: ${isthmus`invite ${name} --renew`}`,
  }
}

function ofStream(link: Link): Found | undefined {
  const { condition, stored, health, scene } = link
  const { peer, state, silentSeconds, freshness } = condition
  if (state === 'DELETING') return undefined
  if (state === 'TERMINATED' || health.refusal === 'deleted')
    return {
      kind: 'peer-ended',
      severity: state !== 'TERMINATED' || isInUse(peer, scene.tables) ? 'critical' : 'warning',
      text: `The peering with ${peer} has ended, so no call passes: that side deleted it, or one side's keys were replaced or refused.`,
      advice: advised`If the partnership is over: ${isthmus`peering offboard --name ${peer}`}; otherwise ${renewal(link)}`,
    }
  if (health.refusal === 'held')
    return {
      kind: 'peer-held',
      severity: 'critical',
      text: `${peer} holds the peering until its operator confirms this cluster.`,
      advice: 'Ask its operator; "isthmus status" there names the command.',
    }
  if (isAway(condition, scene.tables.trustBundle(peer).value)) return { kind: 'peer-silent', severity: 'critical', ...whyAway(link) }
  if (state !== 'ACTIVE' && stored.peerId)
    return { kind: 'peer-pending', text: `The peering with ${peer} is not established.`, advice: advised`If that lasts, ${renewal(link)}` }
  if ((health.invitationExpiryMs ?? Infinity) <= scene.nowMs)
    return {
      kind: 'peer-pending',
      text: `The invitation of ${peer} has expired unused.`,
      advice: advised`Send a new one: ${isthmus`invite ${peer}`}; or withdraw it: ${isthmus`peering offboard --name ${peer}`}`,
    }
  if (state !== 'ACTIVE' && health.hasRefusedKeys)
    return {
      kind: 'peer-pending',
      text: `The former keys of ${peer} are refused, and it has not accepted the new invitation yet.`,
      advice: `Its operator runs "isthmus replace-keys", and then "${isthmusThere`accept FILE --renew`}".`,
    }
  if (state !== 'ACTIVE') return undefined
  const silent = { kind: 'peer-silent', advice: askOperator(link) } as const
  if ((silentSeconds ?? 0) > problemLimits.peerSilentSeconds)
    return { ...silent, severity: 'critical', text: `Peer ${peer} has been silent for ${shortTime(silentSeconds! * 1000)}${effect(link)}.` }
  if (freshness?.state !== 'FROZEN') return undefined
  return ofTrust(link) ?? { ...silent, text: `Peer ${peer} is connected, but does not confirm its services; they may be out of date.` }
}

function isInUse(peer: string, tables: Tables): boolean {
  const imports = tables.configEntry('imported-services', peer).value
  const exports = tables.configEntry('exported-services', tables.partitionName).value
  return imports?.services.some(each => each.callers.length > 0) || namesExportedTo(exports, peer).size > 0
}

/** On a single host, the stream and the calls fail together. */
const effect = ({ isUp }: Link) => (isUp ? '' : '; calls use its last known instances')

function askOperator({ stored: { name, peerId }, isUp }: Link): AdviceText {
  if (!isUp) return advised`See why: ${isthmus`peering read --name ${name}`}`
  const ask = 'Ask its operator whether the host runs; "isthmus status" there names the cause.'
  if (peerId) return ask
  return advised`${ask} If all partners are affected, check this host's public port. If it dials a former address: ${isthmus`invite ${name} --renew`}`
}

function whyAway(link: Link): Pick<Found, 'text' | 'advice'> {
  const { name, peerId } = link.stored
  const { needsToken, refusal, fault, error } = link.health
  const away = (cause: string, advice: AdviceText) => ({ text: `Peer ${name} is not connected${effect(link)}. ${cause}`.trim(), advice })
  if (needsToken)
    return away(
      'The secret of this peering was given up or lost here. If this host was copied, the copy may have access until an invitation with --new-keys.',
      advised`To reconnect, ${renewal(link)}`,
    )
  if (refusal === 'secret')
    return away(
      "It refuses the secret of this server, as after a restore of an older backup, or if another cluster has taken this one's place.",
      advised`To reconnect, ${renewal(link)}`,
    )
  const ifStolen = 'If the other one is not yours, tell the partner, and run: isthmus replace-keys'
  if (refusal === 'duplicate')
    return away(
      'It has another connection with the keys of this server.',
      `If that lasts for a minute, a copy of this host is running: stop it. ${ifStolen}`,
    )
  if (refusal === 'replaced') return away(`It says: ${error}`, `Stop the replaced server. ${ifStolen}`)
  if (typeof fault !== 'object')
    return away(peerId && error ? `The last attempt ended with: ${error.slice(0, 300)}` : '', askOperator(link))
  const other = fault.acceptingAddress
    ? ` Its address ${fault.acceptingAddress} accepted connections at the last probe, so calls may continue there.`
    : ''
  return away(`At ${fault.address}, ${fault.text}.${other}`, sentence(fault.advice))
}

function ofTrust({ condition: { peer, state }, health: { refusedBundle, refusedOwnBundle }, scene }: Link): Found | undefined {
  if (state !== 'ACTIVE') return undefined
  const refused = (text: string, advice: AdviceText): Found => ({ kind: 'trust-refused', severity: 'critical', text, advice })
  if (refusedBundle?.cause === 'refused-keys')
    return refused(
      `${peer} has connected with its former keys, which are refused because a copy may have them.`,
      advised`Ask its operator to run "isthmus replace-keys", and send a new invitation: ${isthmus`invite ${peer} --renew`}`,
    )
  if (refusedOwnBundle?.cause === 'refused-keys')
    return refused(
      `${peer} refuses the keys of this host, because a copy may have them.`,
      'Ask it for a new invitation, and first run: isthmus replace-keys',
    )
  // Hosts that were cloned from one image after `up` have the same trust domain.
  const advice =
    (refusedBundle ?? refusedOwnBundle)?.cause === 'other-peer'
      ? 'One cluster cannot be two partners. If two renewals were mixed up, the inviter renews both again. Otherwise offboard its other name; or, if the hosts come from one image, purge and set up the later one anew.'
      : 'Tell its operator.'
  if (refusedBundle !== undefined) return refused(`The CA roots of ${peer} are refused: ${refusedBundle.text}.`, advice)
  if (refusedOwnBundle !== undefined) return refused(`${peer} refuses the CA roots of this cluster: ${refusedOwnBundle.text}.`, advice)
  const bundle = scene.tables.trustBundle(peer).value
  if (!bundle || scene.nowMs < rootExpiryMs(bundle)) return undefined
  return refused(`All CA roots of ${peer} have expired.`, "Check this host's clock, and ask its operator to rotate the CA.")
}

const rootExpiries = new WeakMap<TrustBundle, number>()

/** When the last root of a bundle expires. Infinity if it has none that can be parsed. */
export function rootExpiryMs(bundle: TrustBundle): number {
  if (!rootExpiries.has(bundle)) {
    const ends = bundle.rootPems.flatMap(endOf)
    rootExpiries.set(bundle, ends.length === 0 ? Infinity : Math.max(...ends))
  }
  return rootExpiries.get(bundle)!
}

function endOf(pem: string): number[] {
  try {
    return [Date.parse(new X509Certificate(pem).validTo)]
  } catch {
    return []
  }
}

function ofGateways({ peer, state, gateways, gatewaysUp }: PeerCondition): Found | undefined {
  if (gatewaysUp > 0 || gateways === 0 || hasEnded({ state })) return undefined
  const text = `Peer ${peer} has no healthy mesh gateway, so its services cannot be called.`
  return { kind: 'gateway-down', severity: 'critical', text, advice: 'Tell its operator.' }
}
