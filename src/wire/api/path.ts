/** Builds the path of a request from the pattern of its route, so that the compiler still knows the route. */

declare const filledFrom: unique symbol

export type FilledPath<Pattern> = string & { readonly [filledFrom]: Pattern }

/** One string for each `:name` of a pattern, and one for its `*`. */
export type PathValues<Pattern> = Pattern extends `${string}:${infer Rest}`
  ? [string, ...PathValues<Rest>]
  : Pattern extends `${string}*`
    ? [string]
    : []

/** The caller must escape the values. */
export function fillPath<Pattern extends string>(pattern: Pattern, ...values: PathValues<Pattern>): FilledPath<Pattern>
export function fillPath(pattern: string, ...values: string[]): string {
  return pattern.replaceAll(/:\w+|\*/g, () => values.shift()!)
}
