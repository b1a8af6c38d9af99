/** The compiled discovery chain of a service as a picture: routes, splits, targets and failover, with the calls that each gets. */
import type { ServiceName } from '../../mesh/explain/why-report.ts'
import type { DiscoveryChain } from '../../mesh/routing/discovery-chain.ts'
import type { CallRate, Flow } from '../../wire/views/ui-views.ts'
import { matchText, type HttpMatch } from '../entries.ts'
import { editEntry } from '../forms/entry.tsx'
import { useView } from '../live/views.ts'
import { Graph, type Edge, type GraphColumn } from '../parts/graph.tsx'
import { Card, Show } from '../parts/page.tsx'
import { Name, Notice, ServiceLink } from '../parts/status.tsx'
import { Avoided, callsOf, errorsOf } from '../parts/traffic.tsx'
import { counted, duration, isSameService, nameText, rate } from '../text.ts'
import { WriteButton } from '../parts/write-button.tsx'

export function Routing({ service }: { service: string }) {
  const { flows = [] } = useView('flows', { name: service }).value ?? {}
  const called = flows.filter(each => isSameService(each.called, { service, peer: '' }))
  const edit = (kind: string, text: string) => (
    <WriteButton needs="service" onClick={() => editEntry(kind, service)}>
      {text}
    </WriteButton>
  )
  return (
    <Card
      title="Routing"
      about="The compiled chain, with the calls that the sidecars here send to each target"
      actions={
        <>
          {edit('service-router', 'Edit routes')}
          {edit('service-resolver', 'Edit resolver')}
        </>
      }
    >
      <Show view={useView('chain', { name: service })}>
        {compiled =>
          compiled.ok ? <Graph {...new ChainPicture(compiled.chain, called).draw()} /> : <Notice tone="bad">{compiled.problem}</Notice>
        }
      </Show>
    </Card>
  )
}

type Box = GraphColumn['boxes'][number]

const noCalls: CallRate = { calls: 0, errors: 0 }
const sumOf = (all: Flow['rates'][]) =>
  all.reduce((sum, each) => ({ calls: sum.calls + callsOf(each), errors: sum.errors + errorsOf(each) }), noCalls)

class ChainPicture {
  readonly #chain: DiscoveryChain
  readonly #columns = {
    Request: [] as Box[],
    'Routes, in order': [] as Box[],
    Splits: [] as Box[],
    Targets: [] as Box[],
    Failover: [] as Box[],
  }
  readonly #edges: Edge[] = []
  readonly #drawn = new Set<string>()
  readonly #hasSplits: boolean
  readonly #flows: Flow[]

  constructor(chain: DiscoveryChain, flows: Flow[]) {
    this.#flows = flows
    this.#chain = chain
    this.#hasSplits = Object.values(chain.nodes).some(node => node.type === 'splitter')
  }

  draw(): { columns: GraphColumn[]; edges: Edge[] } {
    const { serviceName, protocol, startNode, nodes } = this.#chain
    this.#columns.Request.push({
      id: 'start',
      class: 'self',
      content: (
        <>
          <Name service={serviceName} peer="" />
          <span class="hint">Protocol {protocol}</span>
        </>
      ),
    })
    const { routes } = nodes[startNode]!
    if (!routes) this.#split('start', startNode)
    for (const [
      i,
      {
        definition: { match, destination = {} },
        nextNode,
      },
    ] of (routes ?? []).entries()) {
      const { prefixRewrite, numRetries, requestTimeoutMs, perTryTimeoutMs } = destination
      const notes = [
        `To ${this.#nameOf(nextNode)}`,
        prefixRewrite && `as ${prefixRewrite}`,
        numRetries && counted(numRetries, 'retry', 'retries'),
        requestTimeoutMs && `timeout ${duration(requestTimeoutMs)}`,
        perTryTimeoutMs && `${duration(perTryTimeoutMs)} for each attempt`,
      ]
      const content = (
        <>
          <code>{matchText(capitalized(match?.http) as HttpMatch) || '/*'}</code>
          <span class="hint">{notes.filter(Boolean).join(', ')}</span>
        </>
      )
      this.#add(this.#columns['Routes, in order'], { id: `route ${i}`, content }, { from: 'start' })
      this.#split(`route ${i}`, nextNode)
    }
    return {
      columns: Object.entries(this.#columns).flatMap(([title, boxes]) => (boxes.length > 0 ? { title, boxes } : [])),
      edges: this.#edges,
    }
  }

  /** Adds an edge to the box, and the box itself unless it exists. Returns false if it already existed. */
  #add(column: Box[], box: Box, edge: Omit<Edge, 'to' | 'tone'> & Partial<Edge>): boolean {
    this.#edges.push({ tone: 'neutral', ...edge, to: box.id })
    if (this.#drawn.has(box.id)) return false
    this.#drawn.add(box.id)
    column.push(box)
    return true
  }

  #split(from: string, key: string): void {
    if (!this.#hasSplits) return this.#resolve(from, key, 0)
    // A route without a splitter gets a box, too, so that no curve runs behind the boxes of this column.
    for (const [i, { weight, nextNode }] of (this.#chain.nodes[key]!.splits ?? [{ weight: 100, nextNode: key }]).entries()) {
      const box = {
        id: `split ${key} ${i}`,
        content: (
          <>
            <strong>{weight} %</strong>
            <span class="hint">To {this.#nameOf(nextNode)}</span>
          </>
        ),
      }
      if (this.#add(this.#columns.Splits, box, { from, share: weight / 200 })) this.#resolve(box.id, nextNode, weight / 200)
    }
  }

  #resolve(from: string, key: string, share: number): void {
    const { resolver, loadBalancer } = this.#chain.nodes[key]!
    if (!resolver) return
    const { serviceSubset } = this.#chain.targets[resolver.target]!
    const preferred = this.#callsAt(resolver.target, serviceSubset)
    const box = this.#target(key, resolver.target, loadBalancer?.policy, preferred)
    if (!this.#add(this.#columns.Targets, box, { from, share, ...this.#lineOf(preferred) })) return
    for (const [i, target] of (resolver.failover?.targets ?? []).entries()) {
      const calls = this.#isIdleFailover(target) ? noCalls : this.#callsAt(target, serviceSubset)
      const note = `Choice ${i + 2} for ${this.#nameOf(key)}`
      // The calls of a target are measured as a whole, so they are shown only in its first box.
      const choice = this.#target(`failover ${key} ${i}`, target, note, this.#isPreferred(target) ? undefined : calls)
      this.#add(this.#columns.Failover, choice, { from: key, isDashed: true, ...this.#lineOf(calls) })
    }
  }

  /** Returns the calls that a target gets. A peer may serve the subset of the preferred target, although its own target names none. */
  #callsAt(target: string, preferredSubset: string | undefined): CallRate {
    const flows = this.#flows.filter(each => isSameService(each.target, this.#serviceOf(target)))
    const subsets = flows.flatMap(each => each.subsets ?? [])
    const own = this.#chain.targets[target]!.serviceSubset
    const ofSubset = subsets.filter(each => each.subset === (own || preferredSubset))
    if (own || ofSubset.length > 0) return sumOf(ofSubset)
    const [all, inSubsets] = [sumOf(flows.map(each => each.rates)), sumOf(subsets)]
    // The rates are rounded, so their difference may not be exactly zero.
    return all.calls - inSubsets.calls < 0.05 ? noCalls : { calls: all.calls - inSubsets.calls, errors: all.errors - inSubsets.errors }
  }

  /** True if a route or split also leads to this failover target, and no caller has failed over to it. Its calls then came that way. */
  #isIdleFailover(target: string): boolean {
    return this.#isPreferred(target) && !this.#flows.some(each => each.failovers?.includes(this.#whyName(target)))
  }

  #isPreferred(target: string): boolean {
    return Object.values(this.#chain.nodes).some(each => each.resolver?.target === target)
  }

  /** Leaves the line as it is while the service gets no calls at all. */
  #lineOf({ calls, errors }: CallRate): Partial<Edge> {
    return this.#flows.length === 0 ? {} : { isDashed: calls === 0, tone: errors >= 0.05 ? 'bad' : calls > 0 ? 'good' : 'neutral' }
  }

  /** Names a target as `isthmus why` and the proxies' reports do. */
  #whyName(target: string): string {
    const [name, { serviceSubset }] = [this.#serviceOf(target), this.#chain.targets[target]!]
    return nameText(serviceSubset && !name.partition ? { ...name, service: `${name.service} (${serviceSubset})` } : name)
  }

  #target(id: string, target: string, note: string | undefined, measured: CallRate | undefined): Box {
    const { serviceSubset, subset, datacenter } = this.#chain.targets[target]!
    const name = this.#serviceOf(target)
    const notes = [
      serviceSubset && `Subset ${serviceSubset}`,
      subset.filter,
      !name.peer && datacenter !== this.#chain.datacenter && `Datacenter ${datacenter}`,
      note,
    ]
    return {
      id,
      class: name.peer || name.partition ? 'remote' : '',
      content: (
        <>
          <ServiceLink {...name} tab="Instances" />
          {notes.map(each => each && <span class="hint">{each}</span>)}
          {this.#flows.length > 0 && !measured && <span class="hint">Calls are counted under Targets</span>}
          {this.#flows.length > 0 && measured && (
            <span class="rates">
              <strong>{rate(measured.calls)}</strong>
              {measured.errors >= 0.05 && <span class="tinted bad">{rate(measured.errors)} fail</span>}
            </span>
          )}
          <Avoided of={this.#flows.flatMap(each => each.avoided ?? []).filter(each => each.target === this.#whyName(target))} />
        </>
      ),
    }
  }

  #nameOf(key: string): string {
    const { resolver, name } = this.#chain.nodes[key]!
    if (!resolver) return `the split of ${name.replace(/\.default\.[a-z0-9-]+$/, '')}`
    const { serviceSubset } = this.#chain.targets[resolver.target]!
    return nameText(this.#serviceOf(resolver.target)) + (serviceSubset ? ` (${serviceSubset})` : '')
  }

  #serviceOf(target: string): ServiceName {
    const { service, peer = '', partition } = this.#chain.targets[target]!
    return { service, peer, partition: peer || partition === this.#chain.partition ? undefined : partition }
  }
}

/** Capitalizes the keys of a discovery chain's route match, as they are spelled in a config entry. */
function capitalized(value: unknown): unknown {
  if (Array.isArray(value)) return value.map(capitalized)
  if (typeof value !== 'object' || value === null) return value
  return Object.fromEntries(Object.entries(value).map(([key, each]) => [key[0]!.toUpperCase() + key.slice(1), capitalized(each)]))
}
