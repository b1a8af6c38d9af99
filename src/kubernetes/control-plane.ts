/** Adds the webhook and the controllers to a server that runs in a pod. */
import { readFileSync } from 'node:fs'
import type { ServerExtension } from '../agent/agent.ts'
import type { PartitionParts } from '../agent/apis/http/parts.ts'
import { hostPort, type HostPort } from '../lib/net/address.ts'
import { Closing } from '../lib/closing.ts'
import { UserError } from '../lib/user-error.ts'
import { defaultPartition } from '../mesh/names/partition-name.ts'
import { observeCallers } from './adoption/observe.ts'
import { KubeClient } from './api/client.ts'
import { Cluster } from './cluster.ts'
import { keepAuthMethod } from './controllers/auth-method.ts'
import { followServices } from './controllers/cluster-ips.ts'
import { followConfigEntries } from './controllers/config-entries.ts'
import { followDeletedPods } from './controllers/deleted-pods.ts'
import { postEvents } from './controllers/events.ts'
import { followExternalNames } from './controllers/external-names.ts'
import { followPods } from './controllers/instances.ts'
import { followPeerings } from './controllers/peerings.ts'
import { publish } from './controllers/publish.ts'
import { WorkQueue, type Scope } from './controllers/work-queue.ts'
import { authMethod } from './conventions.ts'
import { startWebhook } from './inject/webhook.ts'
import { locateCalls } from './locate.ts'
import { parseSettings, serverHost } from './settings.ts'

const controllers = [
  keepAuthMethod,
  observeCallers,
  followPods,
  followDeletedPods,
  followServices,
  followExternalNames,
  followConfigEntries,
  followPeerings,
  locateCalls,
]

export function kubernetesExtension(file: string, env: Record<string, string | undefined>): ServerExtension {
  const { KUBERNETES_SERVICE_HOST: host, KUBERNETES_SERVICE_PORT: port } = env
  if (!host || !port) throw new UserError('--kubernetes works only in a pod; install the chart in deploy/helm/isthmus')
  const settings = parseSettings(readFileSync(file, 'utf8'), file)
  return {
    dnsNames: [serverHost(settings), `${serverHost(settings)}.${settings.clusterDomain}`],
    async start(agent, logger, closing) {
      const client = new KubeClient(`https://${hostPort(host, Number(port))}`, '/var/run/secrets/kubernetes.io/serviceaccount')
      await startControlPlane(
        new Cluster(client, settings, agent, logger),
        { host: agent.config.advertiseAddr, port: settings.webhookPort },
        closing,
      )
    },
  }
}

/** Starts the controllers and the webhook. Resolves with the webhook's port. */
export function startControlPlane(cluster: Cluster, webhook: HostPort, closing: Closing): Promise<number> {
  const { agent, client, settings, pods, configMaps, namespaces } = cluster
  const scope = { cluster, parts: agent, closing }
  const names = [...new Set([defaultPartition, ...Object.values(settings.partitions)])]
  const partsOf = (name: string) => agent.partitions.get(name)
  const create = async (name: string) => partsOf(name) ?? agent.partitions.records.create(name, 'Kubernetes namespaces')
  void new WorkQueue(scope, { name: 'partitions', needs: [], keys: () => names, reconcile: create })
  // Include partitions that no namespace maps to any more, so that their leftover tokens and config entries are deleted.
  followPartitions(scope, () =>
    [defaultPartition, ...agent.tables.partitions().value.map(each => each.name)]
      .flatMap(name => partsOf(name) ?? [])
      .filter(({ tables, acl }) => names.includes(tables.partitionName) || acl.logins.method(authMethod).value),
  )
  const isTrusted = publish(scope)
  postEvents(scope)
  // The client is closed before the work queues, because closing a queue waits for its in-flight requests.
  closing.keep(client)
  const acceptsLogins = (name: string) => partsOf(name)?.acl.logins.rules(authMethod).value[0] !== undefined
  let hasStarted = false
  // Once ready, the server stays ready during an outage of the API server, because proxies still need it.
  const isReady = () =>
    (hasStarted ||= isTrusted() && [pods, configMaps, namespaces].every(each => each.isCurrent) && names.every(acceptsLogins))
  return startWebhook(webhook, cluster, isReady, closing)
}

/** Runs the controllers of each partition while it exists. */
function followPartitions({ cluster, closing }: Scope, wanted: () => PartitionParts[]): void {
  const running = new Map<PartitionParts, Closing>()
  const update = () => {
    const all = wanted()
    for (const [parts, own] of running) if (!all.includes(parts) && running.delete(parts)) void own.close()
    for (const parts of all) {
      if (running.has(parts)) continue
      running.set(parts, new Closing())
      for (const start of controllers) start({ cluster, parts, closing: running.get(parts)! })
    }
  }
  update()
  const { tables } = cluster.agent
  const subscription = tables.subscribe(() => tables.partitions().topics, update)
  closing.keep(subscription, async () => {
    subscription.close()
    for (const each of running.values()) await each.close()
  })
}
