/** Signs in with the secret of an ACL token. The agent checks it before the browser stores it. */
import { useState } from 'preact/hooks'
import { Refusal } from '../../wire/views/field-names.ts'
import { api } from '../live/api.ts'
import { partition, token } from '../live/state.ts'
import { finish, Form, openDialog } from '../parts/dialog.tsx'
import { Field } from '../parts/fields.tsx'
import { Notice } from '../parts/status.tsx'
import { go, remember, route } from '../route.ts'
import { messageOf } from '../text.ts'

export const signIn = () => openDialog(<SignInForm />)

/** Exchanges the token in a link from `isthmus ui` for that of a session. */
export async function signInByLink(): Promise<void> {
  const scope = { token: route.value.get('sign-in'), partition: '' }
  if (scope.token === '') return
  remember('sign-in', '')
  try {
    token.set((await api('POST', '/v1/acl/sign-in', undefined, scope)).SecretID)
  } catch (error) {
    openDialog(<SignInForm problem={`This link does not work (${messageOf(error)}). A link works once, within 10 minutes.`} />)
  }
}

/** Forgets the token at once. The agent deletes it only if it is that of a session. */
export async function signOut(): Promise<void> {
  const scope = { token: token.value, partition: '' }
  token.set('')
  try {
    await api('POST', '/v1/acl/sign-out', undefined, scope)
  } catch (error) {
    // 401 means that ACLs are off, and 403 that the token is already invalid.
    if (error instanceof Refusal && [401, 403].includes(error.status)) return
    const advice = 'If you used a link, sign in again and delete the earlier token that is marked "(web UI)".'
    openDialog(<SignInForm problem={`This browser is signed out, but its token may still be valid (${messageOf(error)}). ${advice}`} />)
  }
}

function SignInForm({ problem }: { problem?: string }) {
  const [typed, setTyped] = useState('')
  const run = async () => {
    const secret = typed.trim()
    if (!/^[ -~]+$/.test(secret)) throw new Error('This is not the secret of a token. Paste its SecretID.')
    const self = await api('GET', '/v1/acl/token/self', undefined, { token: secret, partition: '' })
    // A token of a partition has no rights in any other.
    if (self.Partition && partition.value && partition.value !== self.Partition) go('', { partition: self.Partition })
    token.set(secret)
    finish(`Signed in: ${self.Description || self.AccessorID}`)
  }
  return (
    <Form title="Sign in" submit={{ text: 'Sign in', run }}>
      {problem && <Notice tone="warn">{problem}</Notice>}
      <p>
        Run <code>isthmus ui</code> on the server and open the link that it prints, or enter a token.
      </p>
      <Field
        label="Token"
        isSecret
        required
        hint="The SecretID of an ACL token. This browser keeps it until you sign out."
        value={typed}
        onChange={setTyped}
      />
      {!isSecureContext && <Notice tone="warn">This page is served without HTTPS, so the token crosses the network unencrypted.</Notice>}
    </Form>
  )
}
