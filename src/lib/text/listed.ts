/** Shortens the lists of names in messages. */

/** Returns `a, b and 3 more` if there are more than `max` items. */
export function listed(items: readonly string[], max = 10): string {
  return `${items.slice(0, max).join(', ')}${items.length > max ? ` and ${items.length - max} more` : ''}`
}
