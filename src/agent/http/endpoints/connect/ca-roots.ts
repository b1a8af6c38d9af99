/** /v1/isthmus/ca: rotates the CA's root or drops compromised roots, and reports the peers, hosts and proxies that lack the new roots. */
import type { AccessReport } from '../../../../wire/access-report.ts'
import { DropRequest, dropRootsPath, RotateRequest, rotatePath, type RootChange } from '../../../../wire/ca-api.ts'
import { absentParties, reportRoots } from '../../access/roots.ts'
import { permission } from '../../needs.ts'
import type { AgentParts } from '../../parts.ts'
import { json, type Reply } from '../../reply.ts'
import { decodeBody } from '../../request.ts'
import type { Call, Route } from '../../route.ts'

export const caNotRelayed = 'Permission denied: unless ACLs deny by default, the CA is configured on a server; run this command there'
const decoding = { prefix: 'Request decode failed' }
const clusterOf = ({ agent, unfiltered }: Call) => Object.assign(Object.create(agent) as AgentParts, { tables: unfiltered })

/** Runs a change of the CA. Returns a report if it has activated or staged a root. */
export async function withRootReport(call: Call, change: () => Promise<void>): Promise<AccessReport | undefined> {
  const agent = clusterOf(call)
  const inUse = () => String(agent.ca.roots().value.roots.flatMap(({ id, active, isStaged }) => (active || isStaged ? id : [])))
  const before = inUse()
  await change()
  return inUse() === before ? undefined : reportRoots(agent, false, Date.now(), call.signal)
}

function reply({ agent }: Call, change: Partial<RootChange>): Reply {
  const { activeRootId, roots } = agent.ca.roots().value
  return json({
    ActiveRootID: activeRootId,
    StagedRootID: roots.find(root => root.isStaged)?.id,
    Dropped: [],
    ...change,
  } satisfies RootChange)
}

async function rotate(call: Call): Promise<Reply> {
  const { dryRun } = decodeBody(call.body, RotateRequest, decoding)
  const Access = await withRootReport(call, () => call.agent.ca.rotate(dryRun))
  return reply(call, dryRun ? { Absent: absentParties(clusterOf(call)) } : { Access })
}

async function drop(call: Call): Promise<Reply> {
  const { active, dryRun } = decodeBody(call.body, DropRequest, decoding)
  const Dropped = (await call.agent.ca.dropRoots(active, dryRun)).map(root => root.id)
  if (dryRun) return reply(call, { Dropped, Absent: absentParties(clusterOf(call)) })
  return reply(call, { Dropped, Access: await reportRoots(clusterOf(call), true, Date.now(), call.signal) })
}

const common = { method: 'POST', needs: permission('operator', 'write'), atLeader: true, notRelayed: caNotRelayed } as const

export const caRootRoutes: Route[] = [
  {
    ...common,
    path: rotatePath,
    body: RotateRequest,
    what: "replaces the CA's root, or renews the issuer of a company's CA",
    handler: rotate,
  },
  {
    ...common,
    path: dropRootsPath,
    body: DropRequest,
    what: 'stops trusting compromised roots at once, and names who still does',
    handler: drop,
  },
]
