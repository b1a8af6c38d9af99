// Stands in for the EndpointSlice controller over fake-api.ts: one slice for each Service with a selector.
import { corePath, type Pod, type Service } from '../../src/kubernetes/api/objects.ts'
import type { FakeApi } from './fake-api.ts'

export const slicePath = (namespace: string, name: string) => `/apis/discovery.k8s.io/v1/namespaces/${namespace}/endpointslices/${name}`

export class FakeSlices {
  readonly #api: FakeApi
  /** The paths of the selected pods, by the path of each Service. */
  readonly #members = new Map<string, Set<string>>()
  /** The reverse. */
  readonly #services = new Map<string, string[]>()

  constructor(api: FakeApi) {
    this.#api = api
  }

  /** Creates or changes a Service. Returns its path. */
  putService(namespace: string, name: string, spec: object): string {
    const path = corePath(namespace, 'services', name)
    this.#api.put(path, { spec })
    this.#members.set(path, new Set([...this.#services.keys()].filter(pod => this.#selects(path, pod))))
    for (const pod of this.#members.get(path)!) this.#services.get(pod)!.push(path)
    this.#write(path)
    return path
  }

  /** Call it after a pod was created, deleted or relabelled. */
  podChanged(pod: string): void {
    const [before = [], now] = [this.#services.get(pod), [...this.#members.keys()].filter(path => this.#selects(path, pod))]
    for (const path of before) this.#members.get(path)!.delete(pod)
    for (const path of now) this.#members.get(path)!.add(pod)
    if (this.#api.objects.has(pod)) this.#services.set(pod, now)
    else this.#services.delete(pod)
    for (const path of new Set([...before, ...now])) this.#write(path)
  }

  /** Call it after another change of a pod. */
  stateChanged(pod: string): void {
    for (const path of this.#services.get(pod) ?? []) this.#write(path)
  }

  #selects(service: string, pod: string): boolean {
    const [{ metadata, spec }, selected] = [
      this.#api.objects.get(service) as unknown as Service,
      (this.#api.objects.get(pod) as unknown as Pod | undefined)?.metadata,
    ]
    const selector = Object.entries(spec.selector ?? {})
    return (
      selected?.namespace === metadata.namespace &&
      selector.length > 0 &&
      selector.every(([key, value]) => selected!.labels?.[key] === value)
    )
  }

  #write(service: string): void {
    const { metadata, spec } = this.#api.objects.get(service) as unknown as Service
    if (!spec.selector) return
    const endpoints = [...this.#members.get(service)!].map(path => {
      const pod = this.#api.objects.get(path) as unknown as Pod
      const [serving, terminating] = [pod.status?.conditions?.[0]?.status === 'True', pod.metadata.deletionTimestamp !== undefined]
      const ready = spec.publishNotReadyAddresses === true || (serving && !terminating)
      return {
        addresses: [pod.status!.podIP],
        conditions: { ready, serving, terminating },
        nodeName: pod.spec.nodeName,
        targetRef: { kind: 'Pod', name: pod.metadata.name },
      }
    })
    const ports = spec.ports?.map(({ name, port, targetPort = port, protocol }) => ({ name, port: targetPort, protocol }))
    const labels = { 'kubernetes.io/service-name': metadata.name }
    this.#api.put(slicePath(metadata.namespace!, metadata.name), { metadata: { labels }, addressType: 'IPv4', ports, endpoints })
  }
}
