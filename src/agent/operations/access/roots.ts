/** Finds the peers, hosts and proxies of all partitions that lack the CA's current roots, and says what that means for each. */
import { setTimeout as delay } from 'node:timers/promises'
import { adviceFields, type AdviceText, advise, advised, isthmus } from '../../../lib/text/advice.ts'
import { selfIssued } from '../../../lib/tls/self-issued.ts'
import { managementAuthorizer } from '../../../mesh/acl/authorizer.ts'
import { isHostOfUp } from '../../../mesh/catalog/single-host.ts'
import { defaultPartition } from '../../../mesh/names/partition-name.ts'
import { hasEnded } from '../../../mesh/peering/peering.ts'
import type { AccessReport } from '../../../wire/sharing/access-report.ts'
import { rootsDigest } from '../../../wire/cluster/node-link.ts'
import { maxCrossCertificates } from '../../identity/ca/root-changes.ts'
import { validCrossCertificates, validityOf } from '../../identity/ca/root.ts'
import { guestsTrustingRoots, namedGuests } from '../../state/catalog/guest-list.ts'
import { isDialer } from '../../mesh/peering/peer-streams.ts'
import type { Unconfirmed } from '../../mesh/traffic/confirm-change.ts'
import { type Restriction, confirmRestriction } from '../../mesh/traffic/open-restrictions.ts'
import type { AccessParts } from './request.ts'
import { reportOf } from './report.ts'

/** A peer or a client agent's host that must learn the CA roots. */
interface Party {
  /** The party's name in a message, such as `the peer east`. */
  name: string
  isConnected: boolean
  hasRoots: boolean
  /** True if the party dials this cluster, and so must verify a server before it can learn new roots. */
  dialsUs: boolean
  /**
   * Whether the activation of a staged root waits for this party. False for a peering whose token was never used, and for a host that was
   * removed because it was unreachable.
   */
  isAwaited: boolean
  /** Advice on how to reconnect the party once it is locked out. */
  repair: AdviceText
}

/** How long to wait for connected parties to confirm the roots. Hosts renew their certificates before they confirm. */
const timeoutMs = 10_000

export function partitionsOf(cluster: AccessParts): AccessParts[] {
  return [cluster, ...Array.from(cluster.partitions.all(), each => each.parts)]
}

function partiesOf(cluster: AccessParts): Party[] {
  const roots = cluster.ca.roots().value.roots.map(root => root.rootCert)
  const [current, exported] = [rootsDigest(roots), rootsDigest(roots.map(selfIssued))]
  return partitionsOf(cluster).flatMap(({ tables, peerings, roster }) => {
    const [where, flag] = placeOf(tables.partitionName)
    const peers = peerings.list().value.filter(each => !hasEnded(each) && !each.isGuest)
    const hosts = [...roster.list(), ...roster.absent()].filter(each => !each.isServer && !each.isForcedOut)
    return [
      ...peers.map(each => ({
        name: `the peer ${each.name}${where}`,
        isConnected: each.state === 'ACTIVE',
        hasRoots: rootsDigest(peerings.acknowledgedRoots(each.id)) === exported,
        dialsUs: !isDialer(each),
        // A peering whose token was never used is PENDING. So is an established one after a restart, until the peer reconnects, but that
        // one has a remote datacenter.
        isAwaited: each.state !== 'PENDING' || each.remote.datacenter !== '',
        repair: isHostOfUp(cluster.config.nodeMeta)
          ? advised`a new invitation: ${isthmus`invite ${each.name} --renew ${flag}`}`
          : advised`a new token: ${isthmus`peering generate-token --name ${each.name} ${flag}`}`,
      })),
      ...hosts.map(each => ({
        name: `the host ${each.name}${where}`,
        isConnected: each.state === 'alive',
        hasRoots: each.roots === current,
        dialsUs: true,
        isAwaited: !each.isAbsent,
        repair: advised`a new join token (${isthmus`join-token create ${flag}`}), and a restart of its agent with it`,
      })),
    ]
  })
}

/** One item for each partition with guests that trust the roots. */
function guestsOf(cluster: AccessParts): { name: string; command: AdviceText }[] {
  return partitionsOf(cluster).flatMap(({ tables }) => {
    const [names, [where, flag]] = [guestsTrustingRoots(tables), placeOf(tables.partitionName)]
    return names.length === 0 ? [] : { name: `${namedGuests(names)}${where}`, command: isthmus`guest instructions ${names[0]!} ${flag}` }
  })
}

function placeOf(partition: string): [where: string, flag: string[]] {
  return partition === defaultPartition ? ['', []] : [` of the partition ${partition}`, ['--partition', partition]]
}

async function confirmProxies(
  cluster: AccessParts,
  signal: AbortSignal,
  restriction?: Restriction,
): Promise<{ confirmed: number; unconfirmed: Unconfirmed[] }> {
  const all = await Promise.all(
    partitionsOf(cluster).map(parts =>
      confirmRestriction(parts, { services: ['*'], meshGateways: true }, managementAuthorizer, signal, restriction),
    ),
  )
  return { confirmed: all.reduce((sum, each) => sum + each.confirmed, 0), unconfirmed: all.flatMap(each => each.unconfirmed) }
}

/**
 * Names the parties that must receive a staged root before it is activated. Proxies are checked only once all peers and hosts have the
 * root. A proxy that is down is not awaited, because it gets the roots when it starts.
 */
export async function awaitedParties(cluster: AccessParts, signal: AbortSignal): Promise<string[]> {
  const parties = partiesOf(cluster).filter(each => each.isAwaited && !each.hasRoots)
  if (parties.length > 0) return parties.map(each => each.name)
  const { unconfirmed } = await confirmProxies(cluster, signal)
  // Guests cannot confirm, so they are awaited until the operator activates the root, or the present issuer is about to expire.
  const { signingEndMs, leafTtlMs } = cluster.ca.condition
  const guests = Date.now() < signingEndMs - leafTtlMs ? guestsOf(cluster).map(each => each.name) : []
  return [...unconfirmed.filter(each => each.lacking !== 'maybe').map(each => each.subject ?? each.Text), ...guests]
}

/** Names the disconnected peers and hosts, and the guests, that would miss a change of the roots now. */
export function absentParties(cluster: AccessParts): string[] {
  return [...partiesOf(cluster).filter(each => !each.isConnected), ...guestsOf(cluster)].map(each => each.name)
}

/**
 * Reports who lacks the new roots; call it after they have changed. `isDrop` means that a compromised root was dropped, which those parties
 * still trust.
 */
export async function reportRoots(
  cluster: AccessParts,
  isDrop: boolean,
  nowMs: number,
  signal: AbortSignal,
  { withDialled = true } = {},
): Promise<AccessReport> {
  const lacking = () => partiesOf(cluster).filter(each => !each.hasRoots && (withDialled || each.dialsUs))
  const endMs = performance.now() + timeoutMs
  const proxies = await confirmProxies(cluster, signal, isDrop ? { name: 'ca drop-roots' } : undefined)
  while (lacking().some(each => each.isConnected) && performance.now() < endMs && !signal.aborted) await delay(100)

  const { roots } = cluster.ca.roots().value
  const isStaged = roots.some(root => root.isStaged) && !isDrop
  const crosses = validCrossCertificates(
    roots.find(root => root.active)!,
    nowMs,
  )
  const until = crosses.length > 0 && new Date(Math.min(...crosses.map(pem => validityOf(pem).notAfterMs))).toISOString().slice(0, 10)
  const unlessOlder = crosses.length >= maxCrossCertificates ? `, or if it has missed over ${maxCrossCertificates} changes of the root` : ''
  const adviceFor = ({ dialsUs, isAwaited, repair }: Party) => {
    if (isStaged && isAwaited)
      return advised`The new root becomes active once it has; ${isthmus`connect ca get-config`} shows who is awaited.`
    if (!dialsUs) return 'It gets them when this cluster reaches it again.'
    if (isStaged) return advised`It is locked out once the new root is active, and then needs ${repair}`
    return until
      ? advised`It is locked out unless it reconnects before ${until}${unlessOlder}, and then needs ${repair}`
      : advised`It is locked out, and needs ${repair}`
  }
  const parties = lacking().map((party): Unconfirmed => ({
    Text: `${party.name} ${party.isConnected ? 'has not confirmed' : 'is not connected, and lacks'} the new roots${isDrop ? ', so it still trusts the dropped one' : ''}.`,
    ...adviceFields(adviceFor(party)),
    lacking: party.isAwaited ? 'gateway' : 'maybe',
  }))
  const withoutCrossSigning = isDrop ? 'now' : 'within minutes, when the gateways renew their certificates'
  const when = isStaged ? 'when it becomes active' : until ? `on ${until}` : withoutCrossSigning
  const guests = guestsOf(cluster).map(({ name, command }) => ({
    Text: `${name} may trust only ${isDrop ? 'a dropped' : 'a former'} root.`,
    ...adviceFields(advised`Without the new root, calls stop working ${when}. Send it to each guest: ${command}`),
  }))
  const copies = {
    Text: `copies of ca.pem, unused peering and join tokens, and enrolled workloads that are off ${isDrop ? 'still trust the dropped root' : 'lack the new root'}.`,
    Advice: `They stop working ${when}: copy data_dir/ca.pem again, and create new tokens.`,
  }
  const backups = {
    Text: 'a server that is restored from an earlier backup trusts the dropped root again.',
    ...advise('Save a new one', ['isthmus', 'snapshot', 'save', 'FILE']),
  }
  const report = reportOf(proxies.confirmed, [...parties, ...proxies.unconfirmed], isDrop ? [...guests, copies, backups] : [])
  return isDrop ? report : { ...report, Unconfirmed: [...report.Unconfirmed, ...guests, copies] }
}
