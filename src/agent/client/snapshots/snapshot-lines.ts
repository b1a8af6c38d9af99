/**
 * Reads the snapshot of a proxy as text, whether it comes from a server or from a file. Only what identifies a resource is parsed, so that this agent
 * passes on what a newer server says to a newer proxy.
 */
import * as z from 'zod'
import { LineReader } from '../../../lib/line-reader.ts'
import { Asks } from '../../../mesh/plan/snapshot.ts'

export interface SnapshotText {
  /** By kind and name. Never modified. */
  resources: ReadonlyMap<string, ResourceText>
  revision: number
  /** When a server last confirmed it (wall clock). */
  confirmedAtMs: number
}

export interface ResourceText {
  kind: string
  version: string
  /** The whole line, without the line break. */
  text: string
}

export const snapshotTextLimits = { maxLineLength: 4 * 1024 * 1024, maxResources: 100_000, maxLength: 64 * 1024 * 1024 } as const

const Line = z.object({ kind: z.string(), name: z.string(), version: z.string(), value: z.unknown() })
const Sync = z.object({ kind: z.literal('sync'), revision: z.number(), isHeld: z.boolean().default(false), asks: Asks.optional() })

export class SnapshotReader {
  /** Of the last `sync`. */
  asks: Asks | undefined
  readonly #lines: LineReader
  readonly #onSync: (resources: ReadonlyMap<string, ResourceText>, revision: number) => void
  #resources: ReadonlyMap<string, ResourceText> = new Map()
  #changed: Map<string, ResourceText> | undefined
  #length = 0
  readonly #held: ReadonlyMap<string, ResourceText>

  /** `onSync` gets the same map as before if nothing has changed. `held` is what this agent has told the server that it has. */
  constructor(
    onSync: (resources: ReadonlyMap<string, ResourceText>, revision: number) => void,
    held: ReadonlyMap<string, ResourceText> = new Map(),
  ) {
    this.#onSync = onSync
    this.#held = held
    this.#lines = new LineReader(snapshotTextLimits.maxLineLength, text => this.#read(text))
  }

  /** Throws if the text is no snapshot. */
  push(chunk: Uint8Array): void {
    this.#lines.push(chunk)
  }

  #read(text: string): void {
    const json = JSON.parse(text) as { kind?: unknown }
    if (json?.kind === 'sync') {
      const { revision, isHeld, asks } = Sync.parse(json)
      this.asks = asks
      this.#resources = isHeld ? this.#held : (this.#changed ?? this.#resources)
      if (isHeld) this.#length = lengthOf(this.#held)
      this.#changed = undefined
      return this.#onSync(this.#resources, revision)
    }
    const { kind, name, version, value } = Line.parse(json)
    const key = `${kind}/${name}`
    const changed = (this.#changed ??= new Map(this.#resources))
    this.#length -= changed.get(key)?.text.length ?? 0
    if (value === null) return void changed.delete(key)
    changed.set(key, { kind, version, text })
    this.#length += text.length
    const { maxResources, maxLength } = snapshotTextLimits
    if (changed.size > maxResources || this.#length > maxLength) throw new Error('the snapshot is too large')
  }
}

export function lengthOf(resources: ReadonlyMap<string, ResourceText>): number {
  let length = 0
  for (const { text } of resources.values()) length += text.length
  return length
}

/** In files, `ageMs` and `asks` are left out. */
export function syncText(revision: number, ageMs?: number, asks?: Asks): string {
  return JSON.stringify({ kind: 'sync', revision, ...(ageMs !== undefined && { ageMs }), asks })
}
