/**
 * /v1/snapshot: saves all data of this cluster to one archive, and restores it. With a management token, saving and restoring include the
 * secrets. Without one, the secrets stay encrypted with the cluster key, and a restore that replaces the CA needs proof that the caller has
 * that key. No response contains the cluster key.
 */
import { pipeline } from 'node:stream'
import { type AdviceText, commandsIn, plainText } from '../../../../../lib/text/advice.ts'
import { MeshError } from '../../../../../lib/errors.ts'
import { maxGeneration } from '../../../../state/catalog/generation.ts'
import { isHostOfUp } from '../../../../../mesh/catalog/single-host.ts'
import type { RestoreReport } from '../../../../../wire/sharing/access-report.ts'
import { watchFiles } from '../../../../operations/access/restored-files.ts'
import { watchRestore } from '../../../../operations/access/restore.ts'
import { empty, json, metaHeaders, text, type RawReply } from '../../reply.ts'
import { boolParam, refusePeer } from '../../request.ts'
import { type Route, route, type ServerCall } from '../../route.ts'
import { permission } from '../../needs.ts'

const localOnly =
  'Permission denied: a snapshot contains all data of the cluster; without ACLs it is saved and restored over loopback or a unix socket only, without a proxy in between'
const shared = 'a snapshot covers only one cluster'

/**
 * Whether the caller has a management token. Handlers must check, because the routes also admit other local callers unless ACLs are
 * enforced.
 */
function isManagement({ agent, caller }: ServerCall): boolean {
  return agent.resolver.mode !== 'off' && caller.may('acl', 'write')
}

async function save(call: ServerCall): Promise<RawReply> {
  refusePeer(call, shared)
  const secrets = call.query.has('without-key') ? 'sealed' : isManagement(call) ? 'opened' : 'withheld'
  const { archive, revision } = await call.agent.backup.save(secrets)
  return {
    kind: 'stream',
    status: 200,
    headers: { 'Content-Type': 'application/x-gzip', ...metaHeaders({ index: revision }), 'Cache-Control': 'no-store' },
    // A failure breaks the connection, so that the client does not take a part of the archive for all of it.
    start: response => pipeline(archive, response, () => {}),
  }
}

async function restore(call: ServerCall) {
  refusePeer(call, shared)
  const accessNotes = watchRestore(call)
  const fileNotes = await watchFiles({ tables: call.unfiltered, appliedFiles: call.agent.appliedFiles, config: call.agent.config })
  let replaced: AdviceText | undefined
  const notes = await call.agent.backup.restore(call.upload!, {
    keyProof: call.query.get('key-proof'),
    isManagement: isManagement(call),
    withDeleted: boolParam(call.query, 'with-deleted'),
    onSaved: note => (replaced = note),
  })
  // Plan the files first, before their follower applies them.
  const ofFiles = await fileNotes()
  notes.push(...(await accessNotes()), ...ofFiles)
  if (isHostOfUp(call.agent.config.nodeMeta)) notes.unshift('First give the proxies of this host their restored tokens: isthmus up')
  const Lines = notes.map(plainText)
  if (call.query.get('format') === 'json')
    return json({
      Lines,
      Replaced: replaced && plainText(replaced),
      Commands: commandsIn(...notes, replaced ?? ''),
    } satisfies RestoreReport)
  return Lines.length === 0 ? empty() : text(`${Lines.join('\n')}\n`, 200)
}

async function latest({ agent }: ServerCall) {
  const { latestBackup, scheduleFailure } = await agent.backup.status()
  return json({ SavedAt: latestBackup && new Date(latestBackup.atMs).toISOString(), Failure: scheduleFailure })
}

async function raiseGeneration({ agent, query }: ServerCall) {
  const seen = Number(query.get('after') || Number.NaN)
  if (!(Number.isInteger(seen) && seen >= 0 && seen <= maxGeneration))
    throw new MeshError('bad-request', 'the generation must be the number that "isthmus check" or the log of a proxy names')
  return json({ Generation: await agent.backup.raiseGeneration(seen) })
}

function key(call: ServerCall) {
  refusePeer(call, shared)
  const { file, id } = call.agent.backup.key
  return json({ File: file, ID: id })
}

/**
 * Loads a new cluster key from its file, and re-encrypts the secrets. No proof is needed, because only a user who can write that file can
 * replace the key.
 */
async function sealAgain(call: ServerCall) {
  refusePeer(call, shared)
  const { backup } = call.agent
  const records = await backup.sealAgain()
  return json({ File: backup.key.file, ID: backup.key.id, Records: records })
}

export const snapshotRoutes: Route[] = [
  route('GET', '/v1/operator/backup', {
    needs: permission('operator', 'read'),
    what: 'returns the time of the latest backup',
    handler: latest,
  }),
  route('PUT', '/v1/operator/generation', {
    needs: permission('acl', 'write'),
    takes: ['after'],
    what: 'begins a later generation than `after`, so that proxies, agents and peers accept this server',
    handler: raiseGeneration,
  }),
  route('DELETE', '/v1/operator/rollback', {
    needs: permission('operator', 'write'),
    what: 'acknowledges a restore of etcd, and returns whether one was reported',
    handler: async ({ agent }: ServerCall) => json(await agent.backup.acknowledgeRollback()),
  }),
  route('GET', '/v1/snapshot', {
    needs: permission('acl', 'write'),
    takes: ['without-key'],
    what: 'saves everything; secrets stay sealed without a management token (loopback or ACLs)',
    handler: save,
    plain: true,
    localOnly,
  }),
  route('PUT', '/v1/snapshot', {
    needs: permission('acl', 'write'),
    takes: ['key-proof', 'with-deleted', 'format'],
    body: 'upload',
    what: 'restores a snapshot, and reports what was omitted and which access returns (loopback or ACLs)',
    handler: restore,
    localOnly,
  }),
  route('GET', '/v1/snapshot/key', {
    needs: permission('acl', 'write'),
    what: 'returns the path of the cluster key file (loopback or ACLs)',
    handler: key,
    localOnly,
  }),
  route('PUT', '/v1/snapshot/key', {
    needs: permission('acl', 'write'),
    what: 'loads a new cluster key from that file, and re-encrypts the secrets (loopback or ACLs)',
    handler: sealAgain,
    localOnly,
  }),
]
