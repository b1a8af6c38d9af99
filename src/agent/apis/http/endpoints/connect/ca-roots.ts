/** /v1/isthmus/ca: rotates the CA's root or drops compromised roots, and reports the peers, hosts and proxies that lack the new roots. */
import { defaultPartition } from '../../../../../mesh/names/partition-name.ts'
import type { AccessReport } from '../../../../../wire/sharing/access-report.ts'
import {
  DropRequest,
  dropRootsPath,
  RotateRequest,
  rotatePath,
  type RootChange,
  type KeyReplacement,
  replaceKeysPath,
} from '../../../../../wire/cluster/ca-api.ts'
import { renewalWarning } from '../../../../identity/ca/issuer.ts'
import { isDialer } from '../../../../mesh/peering/peer-streams.ts'
import { absentParties, reportRoots, partitionsOf } from '../../../../operations/access/roots.ts'
import { permission, permissions } from '../../needs.ts'
import { json } from '../../reply.ts'
import { decodeBody } from '../../request.ts'
import { type Route, route, type ServerCall } from '../../route.ts'

export const caNotRelayed = 'Permission denied: unless ACLs deny by default, the CA is configured on a server; run this command there'
const decoding = { prefix: 'Request decode failed' }
const clusterOf = ({ agent, unfiltered }: ServerCall) => Object.assign(Object.create(agent) as typeof agent, { tables: unfiltered })

/** Runs a change of the CA. Returns a report if it has activated or staged a root. */
export async function withRootReport(call: ServerCall, change: () => Promise<void>): Promise<AccessReport | undefined> {
  const agent = clusterOf(call)
  const inUse = () => String(agent.ca.roots().value.roots.flatMap(({ id, active, isStaged }) => (active || isStaged ? id : [])))
  const before = inUse()
  await change()
  if (inUse() === before) return undefined
  const report = await reportRoots(agent, false, Date.now(), call.signal)
  const { roots } = agent.ca.roots().value
  const Text = renewalWarning(roots.find(root => root.isStaged) ?? roots.find(root => root.active)!)
  return Text ? { ...report, Notes: [...(report.Notes ?? []), { Text, Advice: 'Make sure that the apps reconnect.' }] } : report
}

function reply<Change extends Partial<KeyReplacement>>({ agent }: ServerCall, change: Change) {
  const { activeRootId, roots } = agent.ca.roots().value
  return json({
    ActiveRootID: activeRootId,
    StagedRootID: roots.find(root => root.isStaged)?.id,
    Dropped: [],
    ...change,
  } satisfies RootChange)
}

async function rotate(call: ServerCall) {
  const { dryRun } = decodeBody(call.body, RotateRequest, decoding)
  const Access = await withRootReport(call, () => call.agent.ca.rotate(dryRun))
  return reply(call, dryRun ? { Absent: absentParties(clusterOf(call)) } : { Access })
}

async function drop(call: ServerCall) {
  const { active, dryRun } = decodeBody(call.body, DropRequest, decoding)
  const Dropped = (await call.agent.ca.dropRoots(active, dryRun)).map(root => root.id)
  if (dryRun) return reply(call, { Dropped, Absent: absentParties(clusterOf(call)) })
  return reply(call, { Dropped, Access: await reportRoots(clusterOf(call), true, Date.now(), call.signal) })
}

async function replaceKeys(call: ServerCall) {
  const { dryRun } = decodeBody(call.body, RotateRequest, decoding)
  const cluster = clusterOf(call)
  const dropped = await cluster.ca.dropRoots(true, true)
  const Inviters: KeyReplacement['Inviters'] = []
  // The streams end first, because a peer refuses all keys that have arrived over a stream whose secret was copied.
  for (const { peerings, tables } of partitionsOf(cluster)) {
    const dialled = peerings.list().value.filter(isDialer)
    const health = await peerings.health(dialled, false)
    const told = dryRun ? undefined : await peerings.abandonSecrets()
    const where = tables.partitionName === defaultPartition ? '' : ` (partition ${tables.partitionName})`
    for (const { name, state } of dialled) {
      const hasEndedThere = state === 'TERMINATED' || health.get(name)?.refusal === 'deleted'
      Inviters.push({ Name: name + where, IsTold: hasEndedThere || (told ? told.get(name) === true : state === 'ACTIVE') })
    }
  }
  const Dropped = (dryRun ? dropped : await cluster.ca.dropRoots(true)).map(root => root.id)
  if (dryRun) return reply(call, { Dropped, Inviters, Absent: absentParties(cluster) })
  return reply(call, { Dropped, Inviters, Access: await reportRoots(cluster, true, Date.now(), call.signal, { withDialled: false }) })
}

const common = { needs: permission('operator', 'write'), atLeader: true, notRelayed: caNotRelayed } as const

export const caRootRoutes: Route[] = [
  route('POST', rotatePath, {
    ...common,
    body: RotateRequest,
    what: "replaces the CA's root, or renews the issuer of a company's CA",
    handler: rotate,
  }),
  route('POST', dropRootsPath, {
    ...common,
    body: DropRequest,
    what: 'stops trusting compromised roots at once, and names who still does',
    handler: drop,
  }),
  route('POST', replaceKeysPath, {
    ...common,
    needs: permissions(() => [
      { resource: 'operator', access: 'write' },
      { resource: 'peering', access: 'write' },
    ]),
    body: RotateRequest,
    what: 'drops all roots and the secrets of dialled peerings, after a server was copied',
    handler: replaceKeys,
  }),
]
