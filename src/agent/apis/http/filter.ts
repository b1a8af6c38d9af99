/** The `?filter=` parameter of lists. An invalid filter is an error even if the list is empty. */
import type * as z from 'zod'
import { MeshError } from '../../../lib/errors.ts'
import { filterInSlices } from '../../../lib/time/slices.ts'
import { compileFilter as compile } from '../../../mesh/filter/filter.ts'
import type { Query } from './request.ts'

/** Keeps the values that `?filter=` selects; all of them without one. */
export async function applyFilter<S extends z.ZodType>(query: Query, schema: S, values: z.output<S>[]): Promise<z.output<S>[]> {
  const text = query.get('filter')
  return text === '' ? values : filterInSlices(values, compileFilter(text, schema))
}

/** Compiles a filter for values of `schema`. An invalid one throws an error with Consul's text. */
export function compileFilter(text: string, schema: z.ZodType): (value: unknown) => boolean {
  const compiled = compile(text, schema)
  if (!compiled.ok) throw new MeshError('invalid', `Failed to create boolean expression evaluator: ${compiled.problem}`)
  return compiled.test
}
