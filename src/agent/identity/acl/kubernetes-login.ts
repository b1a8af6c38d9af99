/** Logins with the token of a Kubernetes service account. The Kubernetes API verifies it in a token review. */
import { X509Certificate } from 'node:crypto'
import * as z from 'zod'
import { MeshError } from '../../../lib/errors.ts'
import { decode } from '../../../lib/shape.ts'
import type { Identity } from '../../../mesh/acl/binding.ts'
import type { AuthMethod } from '../../../mesh/acl/records.ts'
import { parseToken, tokenLimits } from '../../../mesh/authorization/jwt.ts'
import { invalid } from './grants.ts'
import { askIdentity } from './identity-request.ts'

const KubernetesConfig = z.object({
  host: z.string().default(''),
  caCert: z.string().default(''),
  serviceAccountJwt: z.string().default(''),
})

const Review = z.object({
  status: z.object({
    authenticated: z.boolean().default(false),
    error: z.string().default(''),
    user: z.object({ username: z.string().default(''), uid: z.string().default('') }).prefault({}),
  }),
})
const ServiceAccount = z.object({ metadata: z.object({ annotations: z.record(z.string(), z.string()).nullish() }) })

/** Annotation with the name of the service, if that differs from the name of the account. */
const serviceAnnotation = 'consul.hashicorp.com/service-name'
/** Names of Kubernetes objects. Checked, because they become part of a request's path. */
const objectName = /^[a-z0-9](?:[a-z0-9.-]{0,251}[a-z0-9])?$/

const text = (wire: string) => z.string().meta({ wire })
const account = z.object({ namespace: text('namespace'), name: text('name'), uid: text('uid') }).meta({ wire: 'serviceaccount' })

export class KubernetesLogin {
  readonly #host: string
  readonly #access: { ca: string; bearer: string }
  readonly fields = z.object({ serviceaccount: account })
  readonly variables = ['serviceaccount.namespace', 'serviceaccount.name', 'serviceaccount.uid']

  constructor({ config }: AuthMethod) {
    const decoded = decode(KubernetesConfig, config ?? {}, { weak: true })
    const refused = (why: string) => invalid(`Invalid Auth Method: ${why}`)
    if (!decoded.ok) throw refused(decoded.issues.map(each => `${each.path}: ${each.message}`).join('; '))
    const { host, caCert } = decoded.value
    const serviceAccountJwt = decoded.value.serviceAccountJwt.trim()
    if (host === '') throw refused('Config.Host is required')
    if (caCert === '') throw refused('Config.CACert is required')
    try {
      void new X509Certificate(caCert)
    } catch {
      throw refused('error parsing kubernetes ca cert: it is not a PEM certificate')
    }
    if (serviceAccountJwt === '') throw refused('Config.ServiceAccountJWT is required')
    if (parseToken(serviceAccountJwt) === undefined) throw refused('Config.ServiceAccountJWT is not a valid JWT')
    this.#host = (/^https?:\/\//.test(host) ? host : `https://${host}`).replace(/\/$/, '')
    if (!this.#host.startsWith('https:')) throw refused('Config.Host must be reached by https: the tokens of all logins go there')
    this.#access = { ca: caCert, bearer: serviceAccountJwt }
  }

  /** Sends no request: the Kubernetes API may not be running yet when the auth method is written. */
  check(): Promise<void> {
    return Promise.resolve()
  }

  async identify(token: string): Promise<Identity> {
    if (parseToken(token, tokenLimits.loginLength) === undefined) throw denied('the token is not a JWT')
    const spec = { apiVersion: 'authentication.k8s.io/v1', kind: 'TokenReview', spec: { token } }
    const review = Review.safeParse(
      await askIdentity(`${this.#host}/apis/authentication.k8s.io/v1/tokenreviews`, { ...this.#access, body: spec }),
    )
    if (!review.success) throw denied('the token review says nothing about the token')
    const { authenticated, error, user } = review.data.status
    if (error !== '' || !authenticated) throw denied('Kubernetes does not know the token')
    const [system, kind, namespace = '', account = '', ...more] = user.username.split(':')
    const isAccount = system === 'system' && kind === 'serviceaccount' && more.length === 0
    if (!isAccount || !objectName.test(namespace) || !objectName.test(account)) throw denied('the token is not that of a service account')
    const about = ServiceAccount.safeParse(
      await askIdentity(`${this.#host}/api/v1/namespaces/${namespace}/serviceaccounts/${account}`, this.#access),
    )
    if (!about.success) throw denied('Kubernetes returned no data for its service account')
    const name = about.data.metadata.annotations?.[serviceAnnotation] ?? account
    const { uid } = user
    return {
      fields: { serviceaccount: { namespace, name, uid } },
      variables: { 'serviceaccount.namespace': namespace, 'serviceaccount.name': name, 'serviceaccount.uid': uid },
    }
  }
}

function denied(why: string): MeshError {
  return new MeshError('permission-denied', `Permission denied: login refused: ${why}`)
}
