/** Signs in with the secret of an ACL token. The agent checks it before the browser stores it. */
import { useState } from 'preact/hooks'
import type { TokenJson } from '../../wire/ui-views.ts'
import { api } from '../live/api.ts'
import { partition, token } from '../live/state.ts'
import { finish, Form, openDialog } from '../parts/dialog.tsx'
import { Field } from '../parts/fields.tsx'
import { Notice } from '../parts/status.tsx'
import { go } from '../route.ts'

export const signIn = () => openDialog(<SignInForm />)

function SignInForm() {
  const [typed, setTyped] = useState('')
  const run = async () => {
    const secret = typed.trim()
    if (!/^[ -~]+$/.test(secret)) throw new Error('This is not the secret of a token. Paste its SecretID.')
    const self = await api<TokenJson>('GET', '/v1/acl/token/self', undefined, { token: secret, partition: '' })
    // A token of a partition has no rights in any other.
    if (self.Partition && partition.value && partition.value !== self.Partition) go('', { partition: self.Partition })
    token.set(secret)
    finish(`Signed in: ${self.Description || self.AccessorID}`)
  }
  return (
    <Form title="Sign in" submit={{ text: 'Sign in', run }}>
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
