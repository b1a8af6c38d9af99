/** Lists the members of a config entry's schema, for tests that must cover each of them. */
import type * as z from 'zod'

/** Paths from lists with blanks: `under('a b', 'c')` is `a.c b.c`. */
export const words = (text: string) => text.trim().split(/\s+/)
export const under = (parents: string, members: string) =>
  words(parents)
    .flatMap(parent => words(members).map(each => `${parent}.${each}`))
    .join(' ')

interface Member {
  path: string
  /** `list` and `map` lead to the first element. */
  steps: { name: string; holds: 'object' | 'list' | 'map' }[]
  sample: unknown
}

function unwrapped(schema: z.core.$ZodType): z.core.$ZodTypes['_zod']['def'] {
  const { def } = (schema as z.core.$ZodTypes)._zod
  return 'innerType' in def ? unwrapped(def.innerType) : def.type === 'pipe' ? unwrapped(def.in) : def
}

function sampleOf(schema: z.core.$ZodType): unknown {
  const def = unwrapped(schema)
  if (def.type === 'array') return [sampleOf(def.element)]
  return def.type === 'record' ? { x: 'x' } : def.type === 'boolean' ? true : def.type === 'number' ? 1 : 'x'
}

export function membersOf(shape: z.core.$ZodShape, steps: Member['steps'] = []): Member[] {
  return Object.entries(shape).flatMap(([name, schema]) => {
    const def = unwrapped(schema)
    const inner = def.type === 'array' ? unwrapped(def.element) : def.type === 'record' ? unwrapped(def.valueType) : def
    const holds = def.type === 'array' ? 'list' : def.type === 'record' ? 'map' : 'object'
    if (inner.type === 'object') return membersOf(inner.shape, [...steps, { name, holds }])
    return [{ path: [...steps.map(each => each.name), name].join('.'), steps, sample: sampleOf(schema) }]
  })
}

export type Tree = Record<string, unknown>

/** The object that holds the member. Without `makes`, undefined if the entry lacks it. */
export function parentIn(entry: Tree, { steps }: Member, makes: boolean): Tree | undefined {
  let at: Tree | undefined = entry
  for (const { name, holds } of steps) {
    if (makes) at![name] ??= holds === 'list' ? [{}] : holds === 'map' ? { '*': {} } : {}
    const value = at?.[name] as Tree | undefined
    at = holds === 'object' ? value : (Object.values(value ?? {})[0] as Tree | undefined)
  }
  return at
}
