/** Signs in with the secret of an ACL token. The agent checks it before the browser stores it. */
import { useState } from 'preact/hooks'
import { signInToken } from '../../wire/views/ui-views.ts'
import { fillPath } from '../../wire/api/path.ts'
import { api } from '../live/api.ts'
import { partition, token } from '../live/state.ts'
import { finish, Form, openDialog } from '../parts/dialog.tsx'
import { Field } from '../parts/fields.tsx'
import { Notice } from '../parts/status.tsx'
import { go, remember, route } from '../route.ts'
import { messageOf } from '../text.ts'

export const signIn = () => openDialog(<SignInForm />)

/** Exchanges the token in a link from `isthmus ui` for a new one, and deletes it, so that the browser's history holds no valid secret. */
export async function signInByLink(): Promise<void> {
  const scope = { token: route.value.get('sign-in'), partition: '' }
  if (scope.token === '') return
  remember('sign-in', '')
  try {
    const link = await api('GET', '/v1/acl/token/self', undefined, scope)
    if (!link.ExpirationTime) throw new Error('its token does not expire')
    const { SecretID } = await api('PUT', '/v1/acl/token', signInToken(link, '12h'), scope)
    await api('DELETE', fillPath('/v1/acl/token/*', link.AccessorID), undefined, { ...scope, token: SecretID })
    token.set(SecretID)
  } catch (error) {
    openDialog(<SignInForm problem={`This link does not work (${messageOf(error)}). A link works once, within 10 minutes.`} />)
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
