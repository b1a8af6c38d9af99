/**
 * Identifies a pod by its projected service account token. The token must have the audience of isthmus and be bound to an existing pod. The
 * pod's namespace must own the pod's service name.
 */
import * as z from 'zod'
import type { AclToken } from '../mesh/acl/records.ts'
import type { Authenticator } from '../agent/identity/acl/logins.ts'
import { MeshError } from '../lib/errors.ts'
import type { Identity } from '../mesh/acl/binding.ts'
import { parseToken, tokenLimits } from '../mesh/authorization/jwt.ts'
import type { Cluster } from './cluster.ts'
import { audience } from './conventions.ts'
import { partitionOfNamespace } from './settings.ts'

interface Review {
  status?: { authenticated?: boolean; audiences?: string[]; user?: { username?: string; extra?: Record<string, string[]> } }
}

const text = (wire: string) => z.string().meta({ wire })
const denied = (reason: string) => new MeshError('permission-denied', reason)

export class PodLogin implements Authenticator {
  readonly #cluster: Cluster
  readonly #partition: string
  readonly fields = z.object({ namespace: text('namespace'), serviceaccount: text('serviceaccount'), service: text('service') })
  readonly variables = Object.keys(this.fields.shape)

  constructor(cluster: Cluster, partition: string) {
    this.#cluster = cluster
    this.#partition = partition
  }

  check(): Promise<void> {
    return Promise.resolve()
  }

  /** A pod with several mesh names logs in once for each name, and passes the name in `meta.service`. */
  identify(token: string, meta: Record<string, string>): Promise<Identity> {
    return this.#identify(token, meta['service']).catch((error: unknown) => {
      throw error instanceof MeshError && error.code !== 'unavailable'
        ? denied(`Permission denied: login refused: ${error.message}`)
        : error
    })
  }

  async #identify(token: string, wanted: string | undefined): Promise<Identity> {
    const { client, settings, names, configMaps, namespaces } = this.#cluster
    if (parseToken(token, tokenLimits.loginLength) === undefined) throw denied('the token is not a JWT')
    if (!configMaps.isCurrent || !namespaces.isCurrent)
      throw new MeshError('unavailable', 'the server is reconnecting to the Kubernetes API')
    const review = { apiVersion: 'authentication.k8s.io/v1', kind: 'TokenReview', spec: { token, audiences: [audience] } }
    const { status } = await client.send<Review>('POST', '/apis/authentication.k8s.io/v1/tokenreviews', review)
    if (!status?.authenticated || !status.audiences?.includes(audience))
      throw denied(`Kubernetes does not accept the token for the audience ${audience}`)
    const [, namespace, serviceaccount] = /^system:serviceaccount:([^:]+):([^:]+)$/.exec(status.user?.username ?? '') ?? []
    const [name, uid] = ['name', 'uid'].map(field => status.user?.extra?.[`authentication.kubernetes.io/pod-${field}`]?.[0])
    if (!namespace || !serviceaccount || !name || !uid) throw denied('the token is not bound to a pod')
    if (partitionOfNamespace(settings, namespace) !== this.#partition) throw denied(`the namespace ${namespace} is in another partition`)
    const pod = await this.#cluster.livePod(namespace, name, uid)
    if (!pod) throw denied(`the pod ${namespace}/${name} has no sidecar, or has completed`)
    const service = wanted ?? pod.service
    if (!pod.names.some(each => each.service === service)) throw denied(`the pod ${namespace}/${name} does not have the requested name`)
    if (namespace !== settings.namespace || serviceaccount !== 'isthmus-mesh-gateway' || service !== 'mesh-gateway') {
      await this.#cluster.meshNamespace(namespace)
      await names.claim(service, namespace)
    }
    const fields = { namespace, serviceaccount, service }
    return { fields, variables: fields, meta: { pod: `${namespace}/${name}`, uid } }
  }
}

/** Returns the pod of an ACL token, from the `meta` that `identify` returned. */
export function podOfToken({ loginMeta = {} }: AclToken): { namespace: string; name: string; uid: string } {
  const [namespace = '', name = ''] = loginMeta['pod']?.split('/') ?? []
  return { namespace, name, uid: loginMeta['uid'] ?? '' }
}
