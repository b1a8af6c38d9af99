/** Reads annotations with the prefix of isthmus or of consul-k8s. A malformed value is an error, and never falls back to the default. */
import { isIP } from 'node:net'
import { MeshError } from '../../lib/errors.ts'
import { parseNetwork } from '../../lib/net/network.ts'
import type { Container, Labels } from '../api/objects.ts'
import { apiGroup } from '../conventions.ts'
import type { PodConfig } from '../pod/pod-config.ts'

const prefixes = ['consul.hashicorp.com/', `${apiGroup}/`]

export class Annotations {
  readonly #values = new Map<string, { key: string; value: string }>()
  readonly #used = new Set<string>()

  constructor(all: Labels | undefined) {
    for (const prefix of prefixes)
      for (const [key, value] of Object.entries(all ?? {}))
        if (key.startsWith(prefix)) this.#values.set(key.slice(prefix.length), { key, value: value.trim() })
  }

  get unused(): string[] {
    return [...this.#values].flatMap(([name, { key }]) => (this.#used.has(name) ? [] : key))
  }

  text(name: string): string | undefined {
    this.#used.add(name)
    return this.#values.get(name)?.value || undefined
  }

  /** Parses one annotation. If `parse` returns undefined, this throws an error that tells the user to write `expected`. */
  one<T>(name: string, expected: string, parse: (text: string) => T | undefined, text = this.text(name)): T | undefined {
    const value = text === undefined ? undefined : parse(text)
    if (text === undefined || value !== undefined) return value
    throw new MeshError('invalid', `${this.#values.get(name)!.key} has the value ${JSON.stringify(text)}; write ${expected}`)
  }

  list<T>(name: string, expected: string, parse: (text: string) => T | undefined): T[] {
    const texts = (this.text(name) ?? '').split(',').map(each => each.trim())
    return texts.filter(Boolean).map(text => this.one(name, expected, parse, text)!)
  }

  flag(name: string): boolean | undefined {
    return this.one(name, '"true" or "false"', text => (/^(?:true|false)$/i.test(text) ? text.toLowerCase() === 'true' : undefined))
  }

  withPrefix(prefix: string): Labels {
    const names = [...this.#values.keys()].filter(name => name.startsWith(prefix))
    return Object.fromEntries(names.map(name => [name.slice(prefix.length), this.text(name) ?? '']))
  }
}

/** Resolves a port given as a number or as the name of a container's port. Returns undefined if it is neither. */
export function portOf(given: string | number, containers: readonly Container[] = []): number | undefined {
  if (/^[1-9]\d*$/.test(String(given))) return Number(given) <= 65_535 ? Number(given) : undefined
  return containers.flatMap(each => each.ports ?? []).find(each => each.name === given)?.containerPort
}

export function networkOf(text: string): string | undefined {
  return isIP(text) !== 0 || parseNetwork(text) ? text : undefined
}

export function upstreamOf(text: string): PodConfig['upstreams'][number] | undefined {
  const [, name, place, kind, port = ''] = /^([\w-]+)(?:\.svc(?:\.default\.ns)?(?:\.([\w-]+)\.(peer|ap))?)?:(\d+)$/.exec(text) ?? []
  const localBindPort = portOf(port)
  if (name === undefined || localBindPort === undefined) return undefined
  return { destinationName: name, ...(kind && { [kind === 'peer' ? 'destinationPeer' : 'destinationPartition']: place }), localBindPort }
}
