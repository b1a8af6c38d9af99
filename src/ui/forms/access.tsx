/** Creates, edits and deletes ACL tokens and policies. Roles, node identities and datacenters stay as they are stored. */
import { useState } from 'preact/hooks'
import type { TokenJson, PolicyJson } from '../../wire/api/acl.ts'
import { fillPath } from '../../wire/api/path.ts'
import { api, lastNote, readView, withCas } from '../live/api.ts'
import { useView, withQuery } from '../live/views.ts'
import { confirmRemoval, finish, Form, openDialog, unchanged, type Action } from '../parts/dialog.tsx'
import { Check, CopyField, Field, ListField, ServiceField } from '../parts/fields.tsx'
import { Facts } from '../parts/page.tsx'
import { Notice } from '../parts/status.tsx'
import { date } from '../text.ts'
import { guardRecord, isEqual, useEdits } from './conflict.ts'

const exampleRules = 'service_prefix "" {\n  policy = "read"\n}\nnode_prefix "" {\n  policy = "read"\n}\n'
const isBuiltIn = (id: string) => id.startsWith('00000000-0000-0000-0000-0000000000')

export const editToken = (before?: TokenJson) => openDialog(<TokenForm before={before} />)
export const editPolicy = (before?: PolicyJson) => openDialog(<PolicyForm before={before} />)

/** Reads a token or a policy from its list, which has no secrets. */
function useGuarded<Stored>(kind: 'token' | 'policy', opened: Stored | undefined, read: () => Promise<Stored | undefined>) {
  const demand = async () => {
    const stored = await read()
    if (!stored) throw new Error(`The ${kind} was deleted in the meantime.`)
    return stored
  }
  return useState(() => opened && guardRecord<Stored>(`The ${kind}`, opened, demand))[0]
}

function deletion(
  kind: 'token' | 'policy',
  id: string,
  name: string,
  consequence: string,
  readStored: () => Promise<{ ModifyIndex: number }>,
): Action | undefined {
  const remove = async () => api('DELETE', withCas(fillPath(`/v1/acl/${kind}/*`, id), (await readStored()).ModifyIndex))
  const run = () => confirmRemoval('Delete', `the ${kind} ${name || id}`, consequence, remove)
  return isBuiltIn(id) ? undefined : { text: 'Delete', isDangerous: true, run }
}

function TokenForm({ before }: { before: TokenJson | undefined }) {
  const [token, setToken] = useState<Partial<TokenJson> & { ExpirationTTL?: string }>(before ?? {})
  const [secret, setSecret] = useState('')
  const policies = useView('policies').value ?? []
  const readStored = useGuarded('token', before, async () =>
    (await readView('tokens', {})).find(each => each.AccessorID === before?.AccessorID),
  )
  const linked = token.Policies ?? []
  const kept = [
    ['Roles', before?.Roles?.map(each => each.Name).join(', ')],
    ['Node identities', before?.NodeIdentities?.map(each => each.NodeName).join(', ')],
    ['Templated policies', before?.TemplatedPolicies?.map(each => each.TemplateName).join(', ')],
    ['Expires', before?.ExpirationTime && date(before.ExpirationTime)],
  ] as const
  const withEdits = useEdits<typeof token>(before, setToken)
  const run = async () => {
    if (!readStored) return setSecret((await api('PUT', '/v1/acl/token', token)).SecretID)
    const stored = await readStored(present => withEdits(present, token))
    const edited = withEdits(stored, token)
    if (isEqual(edited, stored)) return finish(unchanged)
    await api('PUT', withCas(fillPath('/v1/acl/token/*', stored.AccessorID), stored.ModifyIndex), edited)
    finish('Saved the token')
  }
  if (secret) {
    return (
      <Form title="The token was created">
        <p>Copy its secret now. The web UI does not show it again.</p>
        <CopyField label="Secret" rows={1} value={secret} />
      </Form>
    )
  }
  const remove =
    before &&
    deletion('token', before.AccessorID, before.Description, 'Programs and browsers that use it lose their access at once.', readStored!)
  return (
    <Form title={before ? 'Edit token' : 'New token'} needs="acl" submit={{ text: before ? 'Save' : 'Create token', run }} other={remove}>
      <Field label="Description" value={token.Description} onChange={Description => setToken({ ...token, Description })} />
      <fieldset class="checks">
        <legend>Policies</legend>
        {policies.map(({ ID, Name }) => (
          <Check
            key={ID}
            checked={linked.some(each => each.ID === ID)}
            onChange={is => setToken({ ...token, Policies: is ? [...linked, { ID, Name }] : linked.filter(each => each.ID !== ID) })}
          >
            {Name}
          </Check>
        ))}
      </fieldset>
      <ListField
        name="service identity"
        items={token.ServiceIdentities}
        onChange={ServiceIdentities => setToken({ ...token, ServiceIdentities })}
        blank={{ ServiceName: '' }}
      >
        {(identity, change) => (
          <ServiceField label="Service" required peer="" value={identity.ServiceName} onChange={ServiceName => change({ ServiceName })} />
        )}
      </ListField>
      {kept.some(([, text]) => text) && (
        <div>
          <Facts of={Object.fromEntries(kept)} />
          <p class="hint">These stay as they are. Roles and node identities are changed with: isthmus acl token update</p>
        </div>
      )}
      {!before && (
        <Field
          label="Expires after"
          placeholder="Never"
          hint="Such as 30m or 24h."
          value={token.ExpirationTTL}
          onChange={text => setToken({ ...token, ExpirationTTL: text || undefined })}
        />
      )}
    </Form>
  )
}

function PolicyForm({ before }: { before: PolicyJson | undefined }) {
  const [policy, setPolicy] = useState<Partial<PolicyJson>>(before ?? { Rules: exampleRules })
  const readStored = useGuarded('policy', before, async () => (await readView('policies', {})).find(each => each.ID === before?.ID))
  const withEdits = useEdits<typeof policy>(before, setPolicy)
  const run = async () => {
    const stored = (await readStored?.(present => withEdits(present, policy))) ?? null
    const edited = withEdits(stored, policy)
    if (isEqual(edited, stored)) return finish(unchanged)
    const path = stored ? fillPath('/v1/acl/policy/*', stored.ID) : '/v1/acl/policy'
    await api('PUT', withQuery(path, { strict: 'true', cas: stored?.ModifyIndex.toString() }), edited)
    const title = `Saved the policy ${policy.Name}`
    if (lastNote.value === '') return finish(title)
    openDialog(
      <Form title={title}>
        <Notice tone="warn">{lastNote.value}</Notice>
      </Form>,
    )
  }
  const remove = before && deletion('policy', before.ID, before.Name, 'Tokens and roles that have it lose its rules at once.', readStored!)
  return (
    <Form
      title={before ? 'Edit policy' : 'New policy'}
      needs="acl"
      submit={{ text: before ? 'Save' : 'Create policy', run }}
      other={remove}
    >
      <div class="fields">
        <Field label="Name" required value={policy.Name} onChange={Name => setPolicy({ ...policy, Name })} />
        <Field label="Description" value={policy.Description} onChange={Description => setPolicy({ ...policy, Description })} />
      </div>
      <Field
        label="Rules"
        rows={14}
        hint={before && isBuiltIn(before.ID) ? 'The rules of a built-in policy cannot be changed.' : 'HCL or JSON.'}
        value={policy.Rules}
        onChange={Rules => setPolicy({ ...policy, Rules })}
      />
    </Form>
  )
}
