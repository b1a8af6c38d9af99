/** Creates, edits and deletes one intention: one source of a service-intentions entry. The other sources stay as they are stored. */
import { useState } from 'preact/hooks'
import { callerOf, type Intentions, type Jwt, type Party, type Source } from '../entries.ts'
import { readEntry } from '../live/api.ts'
import { useOwnPartition } from '../live/partitions.ts'
import { useView } from '../live/views.ts'
import { openLoaded } from '../parts/dialog.tsx'
import { Choice, Field, GroupField, PartitionField, PeerField, ServiceField } from '../parts/fields.tsx'
import { useExpiredAt } from '../parts/partner.tsx'
import { Notice } from '../parts/status.tsx'
import { date, isSame } from '../text.ts'
import { ChangeForm, toHttp, type Change } from './change.tsx'
import { guardRecord, isEqual, useEdits } from './conflict.ts'
import { blankPermission, JwtField, PermissionsField, ProtocolCheck } from './permissions.tsx'
import { openShare } from './share.tsx'
import { demandLocal, typedService } from './typed-names.ts'

const kind = 'service-intentions'

/** The parts that the form edits. The action and the permissions exclude each other, so they count as one. */
const fieldsOf = ({ Action, Permissions, Description }: Source, JWT: Jwt | undefined) => ({
  Decision: { Action, Permissions },
  Description,
  JWT,
})
const actionOf = (decision?: Pick<Source, 'Action' | 'Permissions'>) =>
  decision?.Permissions?.length ? 'permissions' : (decision?.Action ?? 'allow')

/** Identities are case-sensitive, so `Web` and `web` are different callers. */
function sourceIn(entry: Intentions | null, wanted: Source, own: string): Source | undefined {
  const { service, peer, partition, group } = callerOf(wanted, own)
  return entry?.Sources?.find(each => {
    const caller = callerOf(each, own)
    return caller.service === service && isSame(caller.peer, peer) && isSame(caller.partition, partition) && isSame(caller.group, group)
  })
}

/** Opens the form for the intention between this caller and destination, or for a new one if none exists. Either name may be empty. */
export function editIntention({ service, peer, partition, group }: Party, destination: string): void {
  openLoaded(async () => {
    const entry = destination ? await readEntry<Intentions>(kind, destination) : null
    return (
      <IntentionForm
        entry={entry}
        named={{ Name: service, Peer: peer || undefined, Partition: partition, SamenessGroup: group }}
        to={destination}
      />
    )
  })
}

function IntentionForm({ entry, named, to }: { entry: Intentions | null; named: Source; to: string }) {
  const own = useOwnPartition()
  const stored = sourceIn(entry, named, own)
  const expiredAt = useExpiredAt(to, stored)
  const [source, setSource] = useState(stored ?? named)
  const [destination, setDestination] = useState(to)
  const [action, setAction] = useState(actionOf(stored))
  const [permissions, setPermissions] = useState(stored?.Permissions ?? [blankPermission])
  const [jwt, setJwt] = useState<Jwt | undefined>(entry?.JWT)
  const [becomesHttp, setBecomesHttp] = useState('')
  const isPerRequest = action === 'permissions'
  const needsHttp = (isPerRequest || jwt !== undefined) && destination !== '' && destination !== '*'

  const peers = useView('peers').value
  const [readStored] = useState(() => {
    const textOf = (each: Intentions | null) => JSON.stringify({ ...sourceIn(each, named, own), JWT: each?.JWT }, undefined, 2)
    return guardRecord('This intention', entry, () => readEntry<Intentions>(kind, to), textOf)
  })

  const withEdits = useEdits(stored && fieldsOf(stored, entry?.JWT), ({ Decision, Description, JWT }) => {
    setAction(actionOf(Decision))
    setPermissions(Decision.Permissions ?? [blankPermission])
    setSource({ ...source, Description })
    setJwt(JWT)
  })

  /** Without `typed`, the intention is deleted. */
  const replaceBy = async (typed?: Source): Promise<Change<Intentions>> => {
    const edit = (from: Intentions | null) => {
      const present = stored && sourceIn(from, stored, own)
      return typed && withEdits(present ? fieldsOf(present, from?.JWT) : null, fieldsOf(typed, jwt))
    }
    const before = await (stored ? readStored(edit) : readEntry<Intentions>(kind, destination))
    const present = sourceIn(before, typed ?? source, own)
    if (present && !stored) throw new Error('This caller has an intention for this service already. Edit that one.')
    const edited = edit(before)
    const next = edited ? [{ ...(present ?? typed!), ...edited.Decision, Description: edited.Description }] : []
    const changesJwt = typed !== undefined && !isEqual(jwt, entry?.JWT)
    if (changesJwt && !stored && !isEqual(before?.JWT, entry?.JWT))
      throw new Error(`${destination} has a different JWT requirement than this form shows. Open one of its intentions to change it.`)
    const JWT = edited && (present || changesJwt) ? edited.JWT : before?.JWT
    const others = before?.Sources ?? []
    const Sources = present ? others.flatMap(each => (each === present ? next : each)) : [...others, ...next]
    // A JWT requirement outlives the last source, so that the next caller needs a JWT too.
    const isEmpty = Sources.length === 0 && !JWT?.Providers?.length
    return { before, after: isEmpty ? null : { Kind: kind, Name: destination, ...before, Sources, JWT } }
  }
  const plan = async () => {
    if (to === '') demandLocal(destination, 'Its own cluster decides who may call it: write the intention there.')
    // Parse only a name that the user typed. A prefilled name belongs to a stored or registered service, and is used as it is.
    const chosen = { service: source.Name, peer: source.Peer ?? '', partition: source.Partition }
    const { service, peer, partition } = source.Name === named.Name || source.SamenessGroup || stored ? chosen : typedService(chosen, peers)
    const decision = isPerRequest ? { Action: undefined, Permissions: permissions } : { Action: action, Permissions: undefined }
    return [
      ...(needsHttp && becomesHttp === destination ? [await toHttp(destination)] : []),
      await replaceBy({ ...source, Name: service, Peer: peer || undefined, Partition: partition, ...decision }),
    ]
  }

  return (
    <ChangeForm
      title={stored ? 'Edit intention' : 'New intention'}
      plan={plan}
      needs="intention"
      remove={stored && (async () => [await replaceBy()])}
    >
      {stored && expiredAt && (
        <Notice tone="warn">
          This share expired on {date(expiredAt)}. Allowing the caller here does not restore its paths, methods or export.{' '}
          {!stored.SamenessGroup && (
            <button type="button" class="link" onClick={() => openShare(to, callerOf(stored, own))}>
              Renew the share
            </button>
          )}
        </Notice>
      )}
      <div class="fields">
        <ServiceField
          withEdges
          label="Caller"
          required
          disabled={!!stored}
          placeholder="Name, or * for any"
          peer={source.Peer ?? ''}
          value={source.Name}
          onChange={Name => setSource({ ...source, Name })}
        />
        {!source.SamenessGroup && (
          <PeerField
            label="Cluster of the caller"
            disabled={!!stored}
            value={source.Peer}
            onChange={peer => setSource({ ...source, Peer: peer || undefined, Partition: undefined })}
          />
        )}
        {!source.Peer && !source.SamenessGroup && (
          <PartitionField
            label="Partition of the caller"
            disabled={!!stored}
            value={source.Partition}
            onChange={text => setSource({ ...source, Partition: text || undefined })}
          />
        )}
        <GroupField
          label="Sameness group of the caller"
          disabled={!!stored}
          value={source.SamenessGroup}
          onChange={group => setSource({ ...source, SamenessGroup: group || undefined, Peer: undefined, Partition: undefined })}
        />
        <ServiceField
          label="Called service"
          required
          disabled={to !== ''}
          placeholder="Name, or * for any"
          peer=""
          value={destination}
          onChange={setDestination}
        />
      </div>
      <Choice
        label="Decision"
        value={action}
        onChange={setAction}
        options={[
          ['allow', 'Allow'],
          ['deny', 'Deny'],
          ['permissions', 'Per request'],
        ]}
      />
      {isPerRequest && <PermissionsField permissions={permissions} onChange={setPermissions} />}
      <Field label="Description" value={source.Description} onChange={text => setSource({ ...source, Description: text || undefined })} />
      <details open={entry?.JWT !== undefined}>
        <summary>Require a JWT of all callers of this service</summary>
        <JwtField jwt={jwt} onChange={setJwt} />
      </details>
      {needsHttp && (
        <ProtocolCheck service={destination} checked={becomesHttp === destination} onChange={is => setBecomesHttp(is ? destination : '')} />
      )}
    </ChangeForm>
  )
}
