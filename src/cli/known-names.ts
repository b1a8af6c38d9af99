/**
 * Notes on names that the cluster does not know. A rule may name a service or a peering that comes later, so a mistyped name is no error.
 * Says nothing about lists that the token may not read whole.
 */
import { nearName } from '../lib/text/near-name.ts'
import { shellWord } from '../lib/text/shell-word.ts'
import { defaultPartition } from '../mesh/names/partition-name.ts'
import { isSameName } from '../mesh/names/service-name.ts'
import type { AgentClient } from '../api-client/client.ts'
import type { CliContext } from './context.ts'

/** Reads each list once, when it is first needed. */
export class KnownNames {
  readonly #client: AgentClient
  readonly #lists = new Map<string, Promise<string[] | undefined>>()

  constructor(client: AgentClient) {
    this.#client = client
  }

  /** Undefined if the list cannot be read whole. */
  peerings(): Promise<string[] | undefined> {
    return this.#list('/v1/peerings')
  }

  /** False while the catalog has only the servers' own service: then every name is unknown. */
  async hasServices(): Promise<boolean> {
    return ((await this.#services()) ?? []).some(name => name !== 'consul')
  }

  /** False also if the lists cannot be read whole. A name with a resolver counts as a service. */
  async lacksService(name: string): Promise<boolean> {
    if (name === '*' || !lacks(await this.#services(), name)) return false
    return lacks(await this.#list('/v1/config/service-resolver'), name)
  }

  /** With `onlyTypos`, only for names that resemble that of a registered service. */
  async serviceNotes(names: readonly string[], { onlyTypos = false } = {}): Promise<string[]> {
    const notes: string[] = []
    for (const name of new Set(names)) {
      if (!(await this.lacksService(name))) continue
      const guess = /[, ]/.test(name) ? 'this is one name, not a list' : didYouMean(name, await this.#services())
      if (guess === undefined && onlyTypos) continue
      notes.push(`no service ${shellWord(name)} is registered yet; ${guess ?? '"isthmus catalog services" shows the names'}`)
    }
    return notes
  }

  async peeringNotes(names: readonly string[]): Promise<string[]> {
    const known = names.length === 0 ? undefined : await this.peerings()
    return [...new Set(names)]
      .filter(name => lacks(known, name))
      .map(name => `there is no peering ${shellWord(name)} yet; ${didYouMean(name, known) ?? '"isthmus peering list" shows the names'}`)
  }

  /** A token of another partition than `default` learns only of its own, so there is no note for it. */
  async partitionNotes(names: readonly string[]): Promise<string[]> {
    const known = names.length === 0 ? undefined : await this.#list('/v1/partitions')
    return [...new Set(names)]
      .filter(name => known?.includes(defaultPartition) && lacks(known, name))
      .map(name => `there is no partition ${shellWord(name)} yet; ${didYouMean(name, known) ?? '"isthmus partition list" shows the names'}`)
  }

  #services(): Promise<string[] | undefined> {
    return this.#list('/v1/catalog/services')
  }

  #list(path: string): Promise<string[] | undefined> {
    let list = this.#lists.get(path)
    if (list === undefined) this.#lists.set(path, (list = namesAt(this.#client, path).catch(() => undefined)))
    return list
  }
}

export function printNotes({ stderr }: CliContext, notes: readonly string[]): void {
  for (const note of notes) stderr.write(`Note: ${note}\n`)
}

/** True if the agent says that there is no such record. Deleting one succeeds, as in Consul, so commands ask first. */
export async function isMissing(client: AgentClient, path: string, query: Record<string, string> = {}): Promise<boolean> {
  const answer = await client.call('GET', path, { query }, [404]).catch(() => undefined)
  return answer?.status === 404
}

function lacks(known: readonly string[] | undefined, name: string): boolean {
  return known !== undefined && !known.some(each => isSameName(each, name))
}

function didYouMean(name: string, known: readonly string[] = []): string | undefined {
  const near = nearName(name, known)
  return near === undefined ? undefined : `did you mean ${shellWord(near)}?`
}

async function namesAt(client: AgentClient, path: string): Promise<string[] | undefined> {
  const answer = await client.call('GET', path)
  if (answer.headers['x-consul-results-filtered-by-acls'] !== undefined) return undefined
  const found = client.parse(answer.body) as { Name: string }[] | Record<string, unknown>
  return Array.isArray(found) ? found.map(each => each.Name) : Object.keys(found)
}
