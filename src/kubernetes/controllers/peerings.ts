/**
 * Creates peerings and guests from custom resources. A guest is a partner that runs no mesh, and calls with a client certificate. An
 * acceptor writes its peering token to a Secret, and a dialer reads the token from one. Each token is generated and redeemed once.
 */
import { hash } from 'node:crypto'
import type { TokenIssuer } from '../../mesh/peering/peering-token.ts'
import type { CommittedChange } from '../../agent/lib/actor.ts'
import { establishWarnings } from '../../agent/mesh/sharing/establish-warnings.ts'
import { holdText } from '../../mesh/peering/hold.ts'
import { MeshError } from '../../lib/errors.ts'
import { plainText } from '../../lib/text/advice.ts'
import { peeringTokenIn } from '../../wire/sharing/invitation.ts'
import { corePath, type ConfigMap, type CustomResource } from '../api/objects.ts'
import { apiGroup, apiVersion } from '../conventions.ts'
import { guestOf } from '../resources/guest-spec.ts'
import { peeringKinds as kinds } from '../resources/kinds.ts'
import { parseSpec, PeeringSpec } from '../resources/specs.ts'
import { asResource, isOperators, notesSource, operatorsOnly, report, resourcesOf, sourceMeta, specChange } from '../resources/status.ts'
import { Enforcement, type ResourceScope } from './enforcement.ts'
import { sendResourceEvent } from './events.ts'
import { WorkQueue, type Scope } from './work-queue.ts'

/** This annotation on a Secret holds the name and id of the peering that the Secret's token is for. */
const peeringAnnotation = `${apiGroup}/peering`
/** This annotation on a PeeringDialer confirms that an invitation for another name is meant for this cluster. */
const invitedAsAnnotation = `${apiGroup}/invited-as`
const digestMeta = 'k8s-token-digest'

interface TokenSecret {
  name: string
  key: string
  stored: ConfigMap | undefined
}

const invalid = (text: string) => new MeshError('invalid', text)

export function followPeerings(scope: Scope): void {
  const mirrors = kinds.map(kind => scope.cluster.resources.get(kind)!)
  const enforcement = new Enforcement(scope, () => queue.add())
  const queue: WorkQueue = new WorkQueue(scope, { name: 'peerings', needs: mirrors, reconcile: () => reconcile({ ...scope, enforcement }) })
  for (const mirror of mirrors) queue.follow(mirror, specChange)
  // Other changes of peerings start no pass, because a pass that fails may itself write one.
  const { tables } = scope.parts
  let [terminated, holds] = [0, '']
  const onChange = () => {
    const [formerTerminated, formerHolds, all] = [terminated, holds, tables.peerings().value]
    terminated = all.filter(each => each.state === 'TERMINATED').length
    holds = all.flatMap(each => (each.hold ? `${each.name} ${each.hold}` : [])).join()
    if (terminated > formerTerminated || holds !== formerHolds) queue.add()
  }
  scope.closing.keep(tables.subscribe(() => ['peering'], onChange))
}

/** Runs a write that may end access, for the resource `source` (`KIND/NAME`), and has the gateways confirm it. */
async function writeConfirmed(scope: ResourceScope, source: string, operation: string, write: () => Promise<unknown>): Promise<void> {
  const changes: CommittedChange[] = []
  await asResource(source, operation, write, changes)
  const [kindName, name] = source.split('/')
  const kind = kinds.find(each => each.kind === kindName)
  if (kind) scope.enforcement.written(kind, `${scope.cluster.settings.namespace}/${name}`, changes)
}

async function reconcile(scope: ResourceScope): Promise<void> {
  const { tables, peerings } = scope.parts
  const all = kinds.flatMap(kind => resourcesOf(scope, kind).map(resource => ({ kind, resource })))
  const wanted = new Set(
    all.filter(each => isOperators(scope, each.resource)).map(({ kind, resource }) => `${kind.kind}/${resource.metadata.name}`),
  )
  for (const { name, meta, state, guest } of tables.peerings().value) {
    const source = meta?.[sourceMeta]
    // Do not delete a guest that has been converted to a peer: it no longer belongs to its Guest resource.
    if (source === undefined || wanted.has(source) || state === 'DELETING' || (source === `Guest/${name}` && !guest)) continue
    await writeConfirmed(scope, source, 'peering delete', () => peerings.delete(name))
  }
  // Apply the resources concurrently, because dialing an unreachable peer takes a long time to fail.
  const errors = await Promise.all(all.map(({ kind, resource }) => report(scope, kind, resource, apply(scope, kind.kind, resource))))
  const retried = errors.filter((_, i) => isOperators(scope, all[i]!.resource)).flat()
  if (retried.length > 0) throw retried[0]
}

async function apply(scope: ResourceScope, kind: string, resource: CustomResource): Promise<string[]> {
  if (!isOperators(scope, resource)) throw operatorsOnly(scope, kind === 'Guest' ? 'a guest' : 'a peering')
  const { name: peer, namespace = '' } = resource.metadata
  const meta = { [sourceMeta]: `${kind}/${peer}` }
  const current = () => scope.parts.tables.peering(peer).value
  if (current() && current()!.meta?.[sourceMeta] !== meta[sourceMeta])
    throw invalid(
      `the peering ${peer} was not created by this resource; choose another name, or run: isthmus peering delete --name ${peer}`,
    )
  if (kind === 'Guest') return applyGuest(scope, resource, meta)
  const { name, key } = parseSpec(PeeringSpec, resource.spec).peer.secret
  const stored = await scope.cluster.client.find<ConfigMap>(corePath(namespace, 'secrets', name))
  await (kind === 'PeeringAcceptor' ? accept : dial)(scope, resource, { name, key, stored }, meta)
  if (current()?.state === 'TERMINATED') throw invalid('the peer has deleted the peering; recreate this resource, with a new token')
  failIfHeld(scope, peer)
  return []
}

/** No resource confirms a hold, because its confirmation would stay, and would also apply to the next cluster. */
function failIfHeld({ parts }: Scope, name: string): void {
  const peering = parts.tables.peering(name).value
  if (peering?.hold) throw invalid(plainText(holdText(peering)))
}

async function applyGuest(scope: ResourceScope, resource: CustomResource, meta: Record<string, string>): Promise<string[]> {
  const { parts } = scope
  const { name } = resource.metadata
  const current = parts.tables.peering(name).value
  if (current && !current.guest) return [`${name} has become a peer; delete this resource, which leaves the peering in place`]
  await writeConfirmed(scope, meta[sourceMeta]!, 'guest write', () =>
    parts.peerings.putGuest(name, guestOf(resource), current?.modifyIndex ?? 0, meta),
  )
  failIfHeld(scope, name)
  return parts.tables.configEntry('mesh', 'mesh').value?.guests?.domain
    ? []
    : ['guests have no domain; set spec.guests.domain in the Mesh resource']
}

async function accept(scope: Scope, { metadata }: CustomResource, secret: TokenSecret, meta: Record<string, string>): Promise<void> {
  const { tables, peerings } = scope.parts
  const { name: peerName, namespace = '', uid } = metadata
  const { name, key, stored } = secret
  const mark = () => `${peerName}/${tables.peering(peerName).value?.id}`
  const storedMark = stored?.metadata.annotations?.[peeringAnnotation]
  if (storedMark === mark() && stored?.data?.[key]) return
  if (stored && !storedMark?.startsWith(`${peerName}/`)) throw invalid(`the Secret ${name} has another use; choose another name`)
  const token = await asResource(meta[sourceMeta]!, 'peering generate-token', () => peerings.generateToken({ peerName, meta }))
  const ownerReferences = [{ apiVersion: `${apiGroup}/${apiVersion}`, kind: 'PeeringAcceptor', name: peerName, uid }]
  await scope.cluster.client.send(stored ? 'PATCH' : 'POST', corePath(namespace, 'secrets', stored && name), {
    metadata: { name, annotations: { [peeringAnnotation]: mark() }, ownerReferences },
    data: { [key]: Buffer.from(token).toString('base64') },
  })
}

async function dial(scope: Scope, { metadata }: CustomResource, secret: TokenSecret, meta: Record<string, string>): Promise<void> {
  const { parts } = scope
  const { name, key, stored } = secret
  const peeringToken = Buffer.from(stored?.data?.[key] ?? '', 'base64')
    .toString()
    .trim()
  const digest = hash('sha256', peeringToken)
  const peering = parts.tables.peering(metadata.name).value
  const isEstablished = peering !== undefined && peering.state !== 'PENDING' && peering.state !== 'DELETING'
  if (isEstablished && (peeringToken === '' || peering.meta?.[digestMeta] === digest)) return
  if (peeringToken === '')
    throw invalid(`the token is missing; run: kubectl create secret generic ${name} -n ${metadata.namespace} --from-file ${key}=TOKEN_FILE`)
  const request = {
    peerName: metadata.name,
    peeringToken: peeringTokenIn(peeringToken),
    meta: { ...meta, [digestMeta]: digest },
    invitedAs: metadata.annotations?.[invitedAsAnnotation],
  }
  const issuer = await asResource(meta[sourceMeta]!, 'peering establish', () => parts.peerings.establish(request)).catch(
    (error: unknown) => {
      if (!(error instanceof MeshError) || error.reason !== 'other-invitee') throw error
      const confirm = `kubectl annotate ${meta[sourceMeta]} -n ${metadata.namespace} --overwrite ${invitedAsAnnotation}=${error.detail}`
      throw invalid(`the invitation is for ${error.detail}, which is not the name of this cluster. If it is meant for you, run: ${confirm}`)
    },
  )
  await postWarnings(scope, metadata.name, issuer)
}

/** The warnings of a token are events, because the next pass would remove them from the resource's status. */
async function postWarnings(scope: Scope, peer: string, issuer: TokenIssuer): Promise<void> {
  const { namespace } = scope.cluster.settings
  const deletionOf = (name: string) => {
    const source = scope.parts.tables.peering(name).value?.meta?.[sourceMeta]
    return source && `kubectl delete ${source} -n ${namespace}`
  }
  const dialer = kinds.find(each => each.kind === 'PeeringDialer')!
  for (const warning of establishWarnings({ ...notesSource(scope), mayReadImports: true, deletionOf }, peer, issuer)) {
    const event = { type: 'Warning', reason: 'PeerNameInDoubt', message: plainText(warning) } as const
    await sendResourceEvent(scope.cluster, dialer, `${namespace}/${peer}`, event)
  }
}
