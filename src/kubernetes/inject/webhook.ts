/**
 * The admission webhook. Its certificate comes from the mesh CA and is renewed automatically. Any failure rejects the object under review.
 * Callers are not authenticated, so a review stores nothing: a pod claims its mesh name only when it logs in.
 */
import { randomUUID } from 'node:crypto'
import { once } from 'node:events'
import type { IncomingMessage } from 'node:http'
import { createServer } from 'node:https'
import type { AddressInfo } from 'node:net'
import * as z from 'zod'
import { keepCertificateFresh, type ServerCertificate } from '../../agent/identity/ca/fresh-certificate.ts'
import type { HostPort } from '../../lib/net/address.ts'
import { systemClock } from '../../lib/clock.ts'
import type { Closing } from '../../lib/closing.ts'
import { messageOf } from '../../lib/errors.ts'
import { readLimited } from '../../lib/net/read-limited.ts'
import type { CustomResource, KubeObject, PodTemplate } from '../api/objects.ts'
import type { Cluster } from '../cluster.ts'
import { labels } from '../conventions.ts'
import { validateResource } from '../resources/validate.ts'
import { serverHost } from '../settings.ts'
import { injectPod, serverAliasPatch, type InjectOptions } from './inject-pod.ts'
import { PodNames } from './pod-names.ts'

const maxBytes = 4 * 1024 * 1024
const Review = z.object({
  request: z.object({
    uid: z.string(),
    namespace: z.string().regex(/^[a-z0-9-]{1,63}$/),
    object: z.unknown(),
    oldObject: z.unknown().optional(),
    dryRun: z.boolean().default(false),
  }),
})

/** Starts the webhook's listener, which also serves the server's readiness probe. Returns the port. */
export async function startWebhook(at: HostPort, cluster: Cluster, isReady: () => boolean, closing: Closing): Promise<number> {
  const { ca } = cluster.agent
  const issue = () => ca.issueServerCertificate([serverHost(cluster.settings)])
  const contextOf = ({ certPem, privateKeyPem }: ServerCertificate) => ({ cert: certPem, key: privateKeyPem })
  const first = await issue()
  const podNames = new PodNames(cluster)
  // The keep-alive timeout is long, so that the API server is the side that closes idle connections. It does not retry an admission review
  // that it has sent on a closed connection.
  const server = createServer({ ...contextOf(first), requestTimeout: 10_000, keepAliveTimeout: 120_000 }, (request, response) => {
    if (request.method !== 'POST') return void response.writeHead(isReady() ? 200 : 503).end()
    review(request, cluster, podNames).then(
      body => response.writeHead(200, { 'content-type': 'application/json' }).end(JSON.stringify(body)),
      () => response.writeHead(400).end('send an AdmissionReview of a pod\n'),
    )
  })
  await once(server.listen(at.port, at.host), 'listening')
  closing.keep(server, each => each.close().closeAllConnections())
  const use = (next: ServerCertificate) => server.setSecureContext(contextOf(next))
  const renewal = keepCertificateFresh(first, { ca, issue, use, server: 'webhook', clock: systemClock, logger: cluster.logger })
  closing.keep(renewal)
  return (server.address() as AddressInfo).port
}

async function review(message: IncomingMessage, cluster: Cluster, podNames: PodNames): Promise<object> {
  const { uid, namespace, object, oldObject, dryRun } = Review.parse(JSON.parse((await readLimited(message, maxBytes)).toString())).request
  const decide = async () => {
    if (message.url!.startsWith('/validate'))
      return { allowed: true, warnings: validateResource(object as CustomResource, oldObject as CustomResource | null, cluster) }
    if (message.url!.startsWith('/namespace')) return validateLabel(object as KubeObject, cluster)
    return admit(object as PodTemplate, namespace, cluster, wanted => podNames.choose(wanted, namespace, dryRun))
  }
  const response = await decide().catch((error: unknown) => ({
    allowed: false,
    status: { code: 403, message: messageOf(error) },
  }))
  return { apiVersion: 'admission.k8s.io/v1', kind: 'AdmissionReview', response: { uid, ...response } }
}

/** Rejects a wrong inject label at once. Otherwise the mistake would show only when a pod is deleted and its replacement is refused. */
function validateLabel({ metadata }: KubeObject, cluster: Cluster): object {
  cluster.checkInjectLabel(metadata.name, metadata.labels?.[labels.inject])
  return { allowed: true }
}

async function admit(pod: PodTemplate, name: string, cluster: Cluster, chooseName: Required<InjectOptions>['chooseName']): Promise<object> {
  const { settings, names, rootsPem: ca } = cluster
  const { metadata: namespace } = await cluster.meshNamespace(name)
  const resourceRules = cluster.resourceRules(name)
  const cronJob = await cronJobOf(pod, name, cluster)
  const injection = injectPod(pod, { settings, ca, namespace, resourceRules, chooseName, cronJob, probeKey: randomUUID() })
  const { service, patch, warnings } = injection
  if (service === undefined) return { allowed: true, warnings }
  for (const each of injection.names ?? [service]) names.check(each, name)
  patch.push(...serverAliasPatch(pod, settings, cluster.services.items.get(`${settings.namespace}/isthmus`)?.spec.clusterIPs?.[0]))
  return { allowed: true, warnings, patchType: 'JSONPatch', patch: Buffer.from(JSON.stringify(patch)).toString('base64') }
}

/** Looks up the CronJob of the pod's Job. A manually started Job can have any name, but must get the same identity as the scheduled runs. */
async function cronJobOf(pod: PodTemplate, namespace: string, { client }: Cluster): Promise<string | undefined> {
  const job = pod.metadata?.ownerReferences?.find(each => each.controller && each.kind === 'Job')
  const found = job && (await client.find<PodTemplate>(`/apis/batch/v1/namespaces/${namespace}/jobs/${encodeURIComponent(job.name)}`))
  return found?.metadata?.ownerReferences?.find(each => each.kind === 'CronJob')?.name
}
