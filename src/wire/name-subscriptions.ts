/** The names that a sidecar calls without a listed upstream. It sends them with its snapshot request, and gets a `name` resource for each. */
export const namesHeader = 'x-isthmus-names'

export const nameLimits = { count: 1024, nameLength: 320, headerLength: 48 * 1024 } as const

/** The first distinct names that fit the limits. */
export function withinNameLimits(names: Iterable<string>): string[] {
  let length = 0
  return [...new Set(names)]
    .filter(name => name.length <= nameLimits.nameLength && (length += encodeNames([name]).length + 1) <= nameLimits.headerLength)
    .slice(0, nameLimits.count)
}

function encodeNames(names: readonly string[]): string {
  return new URLSearchParams(names.map(name => [name, ''] as [string, string])).toString()
}

export function namesHeaders(names: readonly string[]): Record<string, string> {
  return names.length === 0 ? {} : { [namesHeader]: encodeNames(names) }
}

export function parseNames(header: string | undefined): string[] {
  return withinNameLimits(new URLSearchParams(header).keys())
}
