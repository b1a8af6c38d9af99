// What the scenarios do on the node of the test cluster: kubectl, manifests, and commands to the apps (app.ts).
import { execFile } from 'node:child_process'
import { mkdirSync } from 'node:fs'
import { hostname } from 'node:os'
import { join } from 'node:path'
import type { Test } from 'tap'
import type { Pod } from '../../../src/kubernetes/api/objects.ts'
import { until } from '../../support/until.ts'

if (hostname() !== 'lab' || !process.env['KUBE_DIR']) throw new Error('this runs only in the test cluster: npm run test:kubernetes')

export const image = 'localhost/isthmus:lab'
export const nodeAddress = '10.244.0.1'
export const workDir = join(process.env['KUBE_DIR'], 'work')
export const chart = 'isthmus deploy/helm/isthmus -n isthmus'
mkdirSync(workDir, { recursive: true })

/** Rejects with the command's error output. */
export function sh(command: string, input = ''): Promise<string> {
  const env = { ...process.env, PATH: `${workDir}:${process.env['PATH']}`, IMAGE: image, CHECKOUT: process.cwd() }
  return new Promise((resolve, reject) => {
    execFile(
      'bash',
      ['--norc', '-eo', 'pipefail', '-c', command],
      { cwd: workDir, env, timeout: 400_000, maxBuffer: 2 ** 26 },
      (error, stdout) => (error ? reject(new Error(error.message)) : resolve(stdout.trim())),
    )
      .stdin!.on('error', () => {})
      .end(input)
  })
}

export const wait = <T>(what: string, probe: () => Promise<T | undefined | false>) => until(what, probe, 180_000, 1000)
export const isthmus = (args: string) => sh(`kubectl exec -n isthmus isthmus-0 -- isthmus ${args}`)
export const rolledOut = (what: string) => sh(`kubectl rollout status --timeout 300s ${what}`)
export const listOf = (...items: object[]) => JSON.stringify({ apiVersion: 'v1', kind: 'List', items })
export const apply = (namespace: string, ...items: object[]) => sh(`kubectl apply -n ${namespace} -f -`, listOf(...items))
export const dryRun = (namespace: string, item: object) =>
  sh(`kubectl create -n ${namespace} --dry-run=server -o json -f -`, JSON.stringify(item))

/** Repeats a dry run of a kubectl command until the webhook refuses it, because the API server skips a validation that takes over 5 s. */
export function refused(command: string, reason: RegExp, input?: string): Promise<boolean> {
  return wait(`the refusal ${reason}`, () =>
    sh(`${command} --dry-run=server`, input).then(
      () => false,
      (error: Error) => reason.test(error.message) || Promise.reject(error),
    ),
  )
}

export function namespace(name: string, labels: object): Promise<string> {
  return apply(name, { apiVersion: 'v1', kind: 'Namespace', metadata: { name, labels } })
}

export const terminated = (where = '-A') =>
  wait('no terminating pod', async () => !(await sh(`kubectl get pods ${where} -o json`)).includes('deletionTimestamp'))

/** The operator's consent to `observe`. Only the first call restarts the server. */
export async function allowObserve(): Promise<void> {
  if ((await sh('helm get values isthmus -n isthmus')).includes('allowObserve: true')) return
  await sh(`helm upgrade ${chart} --reset-then-reuse-values --set allowObserve=true --wait`)
  await wait('the webhook', async () => (await dryRun('default', pod('default'))).includes('isthmus-proxy'))
}

export async function pods(app: string, inNamespace = 'shop'): Promise<{ name: string; ip: string }[]> {
  const { items } = JSON.parse(await sh(`kubectl get pods -n ${inNamespace} -l app=${app} -o json`)) as { items: Pod[] }
  return items.filter(each => !each.metadata.deletionTimestamp).map(each => ({ name: each.metadata.name, ip: each.status!.podIP! }))
}

export async function tell<T = string>({ ip }: { ip: string }, command: string, ...urls: string[]): Promise<T> {
  const response = await fetch(`http://${ip}:9000/${command}?${urls.map(url => `url=${encodeURIComponent(url)}`).join('&')}`)
  return (await response.json()) as T
}

export async function responds(t: Test, caller: { ip: string }, url: string, expected: RegExp): Promise<void> {
  await wait(`${url} responds ${expected}`, async () => {
    const result = await tell(caller, 'call', url)
    return expected.test(result) || Promise.reject(new Error(result))
  })
  t.pass(`${url} responds ${expected}`)
}

export async function tokensOf(pod: string): Promise<string[]> {
  const all = JSON.parse(await isthmus('acl token list --format json')) as { AccessorID: string; Description: string }[]
  return all.filter(each => each.Description.includes(`"${pod}`)).map(each => each.AccessorID)
}

export const account = (name: string) => ({ apiVersion: 'v1', kind: 'ServiceAccount', metadata: { name } })
export const resource = (kind: string, name: string, spec: object) => ({
  apiVersion: 'isthmus.mesh/v1alpha1',
  kind,
  metadata: { name },
  spec,
})

/** Assigns a name to a namespace, which that needs if someone else gives the name access first. */
export const reserve = (name: string, owner: string) =>
  sh(`kubectl patch -n isthmus configmap/isthmus-names --type merge -p '${JSON.stringify({ data: { [name]: owner } })}'`)

export function allow(name: string, ...sources: string[]): object {
  const allowed = sources.map(each => ({ name: each.split('@')[0], peer: each.split('@')[1], action: 'allow' }))
  return resource('ServiceIntentions', name, { destination: { name }, sources: allowed })
}

export function service(name: string, spec: object = {}): object {
  return {
    apiVersion: 'v1',
    kind: 'Service',
    metadata: { name },
    spec: { selector: { app: name }, ports: [{ port: 80, targetPort: 'http' }], ...spec },
  }
}

interface AppOptions {
  annotations?: object
  env?: Record<string, string>
  container?: object
  spec?: object
}

/** Satisfies Pod Security `restricted`. */
export function template(app: string, { annotations, env = {}, container, spec }: AppOptions = {}) {
  const variables = Object.entries(env).map(([name, value]) => ({ name, value }))
  return {
    metadata: { labels: { app }, annotations: { 'consul.hashicorp.com/transparent-proxy-exclude-inbound-ports': '9000', ...annotations } },
    spec: {
      serviceAccountName: app,
      automountServiceAccountToken: false,
      securityContext: { runAsUser: 1000, runAsNonRoot: true, seccompProfile: { type: 'RuntimeDefault' } },
      containers: [
        {
          name: 'app',
          image,
          command: ['node', '/app.mjs'],
          env: [{ name: 'POD_IP', valueFrom: { fieldRef: { fieldPath: 'status.podIP' } } }, ...variables],
          ports: [{ name: 'http', containerPort: 8080 }],
          readinessProbe: { httpGet: { port: 'http', path: '/ready' }, periodSeconds: 2, timeoutSeconds: 20, failureThreshold: 1 },
          securityContext: { allowPrivilegeEscalation: false, capabilities: { drop: ['ALL'] } },
          ...container,
        },
      ],
      ...spec,
    },
  }
}

export function pod(app: string, options?: AppOptions): object {
  const { metadata, spec } = template(app, options)
  return { apiVersion: 'v1', kind: 'Pod', metadata: { ...metadata, name: app }, spec }
}

export async function startPod(inNamespace: string, app: string, options?: AppOptions): Promise<{ name: string; ip: string }> {
  await apply(inNamespace, account(app), pod(app, options))
  await sh(`kubectl wait -n ${inNamespace} --for condition=Ready --timeout 180s pod/${app}`)
  return (await pods(app, inNamespace))[0]!
}

export function workload(kind: string, name: string, spec: object): object {
  return {
    apiVersion: 'apps/v1',
    kind,
    metadata: { name },
    spec: { selector: { matchLabels: { app: name } }, template: template(name), ...spec },
  }
}

/** Stands in for a storage class. */
export function provideVolume(name: string): Promise<string> {
  const path = `/var/lib/volumes/${name}`
  mkdirSync(path, { recursive: true })
  const nodeAffinity = { required: { nodeSelectorTerms: [{ matchExpressions: [{ key: 'kubernetes.io/hostname', operator: 'Exists' }] }] } }
  const spec = { capacity: { storage: '2Gi' }, accessModes: ['ReadWriteOnce'], local: { path }, nodeAffinity }
  return apply('default', { apiVersion: 'v1', kind: 'PersistentVolume', metadata: { name }, spec })
}

/** Stands in for a cloud's controller. kube-proxy forwards the address. */
export function provideLoadBalancer(): Promise<string> {
  const patch = JSON.stringify({ status: { loadBalancer: { ingress: [{ ip: '10.96.0.200' }] } } })
  return wait("the gateway's Service", () => sh(`kubectl patch service isthmus-mesh-gateway -n isthmus --subresource status -p '${patch}'`))
}

/** Each caller requests its URLs from before `action` until after it, on new and on kept connections. No request may fail. */
export async function underLoad(t: Test, callers: [{ ip: string }, ...string[]][], action: () => Promise<unknown>): Promise<void> {
  type Counts = Record<string, number>
  for (const [caller, ...urls] of callers) {
    for (const url of urls) await responds(t, caller, url, /^200 /)
    await tell(caller, 'start', ...urls)
  }
  try {
    await action()
    for (const [caller, ...urls] of callers) {
      const before = await tell<Counts>(caller, 'counts')
      await wait('further requests', () =>
        tell<Counts>(caller, 'counts').then(now => urls.every(url => now[url]! > (before[url] ?? 0) + 15)),
      )
    }
  } finally {
    const counts = (await Promise.all(callers.map(([caller]) => tell<Counts>(caller, 'stop')))).flatMap(each => Object.entries(each))
    const failed = counts.filter(([key]) => key.startsWith('FAILED'))
    t.same(failed, [], `none of ${counts.reduce((sum, [, count]) => sum + count, 0)} requests fails`)
  }
}
