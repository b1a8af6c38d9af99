/**
 * Produces notes about service, peering and partition names that the cluster does not know. An unknown name is not an error, because a rule
 * may name something that is created later. No note is produced if ACLs hide part of the list.
 */
import { nearName } from '../lib/text/near-name.ts'
import { shellWord } from '../lib/text/shell-word.ts'
import { defaultPartition } from '../mesh/names/partition-name.ts'
import { isSameName } from '../mesh/names/service-name.ts'
import type { AgentClient } from '../api-client/client.ts'
import type { RequestPath } from '../wire/api/api.ts'
import type { CliContext } from './context.ts'

type ListPath = '/v1/peerings' | '/v1/partitions' | '/v1/catalog/services' | '/v1/config/service-resolver'

/** Fetches each list of names from the agent once, when it is first needed. */
export class KnownNames {
  readonly #client: AgentClient
  readonly #lists = new Map<string, Promise<string[] | undefined>>()

  constructor(client: AgentClient) {
    this.#client = client
  }

  /** Returns the names of the peerings, or undefined if the token cannot read all of them. */
  peerings(): Promise<string[] | undefined> {
    return this.#list('/v1/peerings')
  }

  /** Returns false while the catalog has only the built-in `consul` service, in which case every other name is unknown. */
  async hasServices(): Promise<boolean> {
    return ((await this.#services()) ?? []).some(name => name !== 'consul')
  }

  /** Returns true if no service and no service-resolver has this name. Returns false if either list cannot be read completely. */
  async lacksService(name: string): Promise<boolean> {
    if (name === '*' || !lacks(await this.#services(), name)) return false
    return lacks(await this.#list('/v1/config/service-resolver'), name)
  }

  /** Returns a note for each unknown service. With `onlyTypos`, only names that resemble a registered service get one. */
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

  /** Returns a note for each unknown partition. A token outside the `default` partition can list only its own, so it gets no notes. */
  async partitionNotes(names: readonly string[]): Promise<string[]> {
    const known = names.length === 0 ? undefined : await this.#list('/v1/partitions')
    return [...new Set(names)]
      .filter(name => known?.includes(defaultPartition) && lacks(known, name))
      .map(name => `there is no partition ${shellWord(name)} yet; ${didYouMean(name, known) ?? '"isthmus partition list" shows the names'}`)
  }

  #services(): Promise<string[] | undefined> {
    return this.#list('/v1/catalog/services')
  }

  #list(path: ListPath): Promise<string[] | undefined> {
    let list = this.#lists.get(path)
    if (list === undefined) this.#lists.set(path, (list = namesAt(this.#client, path).catch(() => undefined)))
    return list
  }
}

export function printNotes({ stderr }: CliContext, notes: readonly string[]): void {
  for (const note of notes) stderr.write(`Note: ${note}\n`)
}

/** Returns true if the agent responds with 404. Deleting a missing record succeeds, as in Consul, so commands check first to report it. */
export async function isMissing(client: AgentClient, path: RequestPath<'GET'>, query: Record<string, string> = {}): Promise<boolean> {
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

async function namesAt(client: AgentClient, path: ListPath): Promise<string[] | undefined> {
  const answer = await client.call('GET', path)
  if (answer.headers['x-consul-results-filtered-by-acls'] !== undefined) return undefined
  const found = client.parse(answer.body)
  return Array.isArray(found) ? found.map(each => each.Name) : Object.keys(found)
}
