// Takes an application under load from no mesh to `observe`, to `enforce` with the suggested resources, and back. Each stage restarts all its workloads. The
// first does so without the mesh, as the control.
import { get } from 'node:http'
import { text } from 'node:stream/consumers'
import { setTimeout as delay } from 'node:timers/promises'
import t, { type Test } from 'tap'
import { allowObserve, isthmus, namespace as putNamespace, sh, terminated, wait } from './node.ts'

export type Stage = 'control' | 'observe' | 'enforce' | 'back'

export interface Application {
  namespace: string
  /** Loads the images and applies the manifests. The namespace exists by then. */
  deploy(): Promise<unknown>
  /** The Deployment that is called from outside the mesh, and its port that the annotation keeps open. Returns the origin of the requests. */
  entrance: { deployment: string; port: number; origin(): Promise<string> }
  /** The number of pairs of a caller and a called service. */
  pairs: number
  /** `isLossless`: the manifests make restarts lose none of these requests. For the others, the figures are only printed. */
  requests: { path: string; method?: string; body: RegExp; isLossless?: boolean }[]
  /** Runs after the restarts of each stage, still under load. */
  verify?(t: Test, stage: Stage): Promise<void>
}

type Request = Application['requests'][number]

let connections = 0

/** A connection that Kubernetes has refused stays in conntrack without NAT for two minutes, and fails any later one from its port. So ports take turns. */
const nextPort = () => 22_000 + (connections++ % 8000)

/** Repeats a request on new connections, without retries. */
class Load {
  readonly request: Request
  sent = 0
  failures: string[] = []
  #successesInRow = 0
  #isOver = false
  readonly #loop: Promise<void>

  constructor(origin: string, request: Request) {
    this.request = request
    this.#loop = this.#run(origin + request.path)
  }

  async #run(url: string): Promise<void> {
    while (!this.#isOver) {
      const options = { method: this.request.method, agent: false, localPort: nextPort(), signal: AbortSignal.timeout(30_000) }
      const result = await new Promise<string>((resolve, reject) => {
        get(url, options, response => resolve(text(response).then(body => `${response.statusCode} ${body}`))).on('error', reject)
      }).catch((error: NodeJS.ErrnoException) => `error ${error.code}`)
      const isRight = result.startsWith('200 ') && this.request.body.test(result.slice(4))
      this.sent += 1
      this.#successesInRow = isRight ? this.#successesInRow + 1 : 0
      if (!isRight) this.failures.push(`${new Date().toISOString().slice(11, 23)} ${result.replaceAll(/\s+/g, ' ').slice(0, 200)}`)
      await delay(100)
    }
  }

  async succeeds(): Promise<void> {
    this.#successesInRow = 0
    await wait(
      `${this.request.path} succeeds`,
      async () => this.#successesInRow >= 5 || Promise.reject(new Error(this.failures.at(-1) ?? 'no response')),
    )
  }

  stop(): Promise<void> {
    this.#isOver = true
    return this.#loop
  }
}

export function journey(app: Application): void {
  const { namespace, entrance } = app
  const kubectl = `kubectl -n ${namespace}`
  const loads: Load[] = []
  const failedInControl = new Map<Load, number>()
  let isStuck = false

  async function settled(): Promise<void> {
    await sh(`for each in $(${kubectl} get deployments,statefulsets -o name); do ${kubectl} rollout status --timeout 300s $each; done`)
    await terminated(`-n ${namespace}`)
    await Promise.all(loads.map(each => each.succeeds()))
  }

  async function restart(t: Test, hasSidecars: boolean): Promise<void> {
    await sh(`${kubectl} rollout restart $(${kubectl} get deployments,statefulsets -o name)`)
    await settled()
    const others = await sh(`${kubectl} get pods -l '${hasSidecars ? '!' : ''}isthmus.mesh/service' -o name`)
    t.equal(others, '', hasSidecars ? 'each pod has a sidecar' : 'no pod has a sidecar')
  }

  /** After a step has thrown, the following ones would only wait for their timeouts. */
  function step(what: string, action: (t: Test) => Promise<void>): void {
    t.test(`${namespace}: ${what}`, async t => {
      if (isStuck) return void t.fail('an earlier step did not finish')
      isStuck = true
      await action(t)
      isStuck = false
    })
  }

  function stage(name: Stage, what: string, action: (t: Test) => Promise<void>): void {
    step(what, async t => {
      for (const load of loads) Object.assign(load, { sent: 0, failures: [] })
      await action(t)
      await app.verify?.(t, name)
      for (const load of loads) {
        const { request, sent, failures } = load
        if (name === 'control') failedInControl.set(load, failures.length)
        const control = failedInControl.get(load)
        t.comment(`${name} ${request.path}: ${failures.length} of ${sent} requests failed; ${control} without the mesh`)
        for (const each of new Map(failures.map(line => [line.slice(13, 60), line])).values()) t.comment(`  ${each}`)
        // Failures in the control show a machine that is too slow for the manifests' own timeouts.
        if (request.isLossless && name !== 'control' && control === 0) t.strictSame(failures, [], `no request to ${request.path} fails`)
      }
    })
  }

  step('the application works without the mesh', async () => {
    await putNamespace(namespace, {})
    await Promise.all([app.deploy(), allowObserve()])
    await settled()
    const origin = await entrance.origin()
    loads.push(...app.requests.map(each => new Load(origin, each)))
    await settled()
  })

  stage('control', 'restarts without the mesh', t => restart(t, false))

  stage('observe', 'label observe and restart', async t => {
    await sh(`kubectl label namespace ${namespace} isthmus.mesh/inject=observe`)
    await restart(t, true)
  })

  stage('enforce', 'apply the suggested resources, annotate the entrance, label enforce and restart', async t => {
    const suggested = await wait('the calls are recorded', async () => {
      const resources = await isthmus(`intention suggest --namespace ${namespace}`)
      return resources.match(/action: allow/g)?.length === app.pairs ? resources : Promise.reject(new Error(resources))
    })
    await sh(`kubectl apply -f -; ${kubectl} wait --for condition=Synced --timeout 120s serviceintentions --all`, suggested)
    const annotations = { 'isthmus.mesh/transparent-proxy-exclude-inbound-ports': String(entrance.port) }
    await sh(
      `${kubectl} patch deployment ${entrance.deployment} -p '${JSON.stringify({ spec: { template: { metadata: { annotations } } } })}'`,
    )
    await settled()
    await sh(`kubectl label --overwrite namespace ${namespace} isthmus.mesh/inject=enforce`)
    await restart(t, true)
  })

  stage('back', 'remove the label and restart', async t => {
    await sh(`kubectl label namespace ${namespace} isthmus.mesh/inject-`)
    await restart(t, false)
  })

  t.test(`${namespace}: remove the application`, async () => {
    await Promise.all(loads.map(each => each.stop()))
    await sh(`kubectl delete namespace ${namespace} --wait=false`)
  })
}
