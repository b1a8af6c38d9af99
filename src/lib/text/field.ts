/** Reads the keys of a document in any of Consul's spellings, such as `Kind` and `kind`. */

/** Returns the form in which keys are compared. */
export function fold(key: string): string {
  return key.toLowerCase().replaceAll('_', '')
}

export function field(document: Record<string, unknown>, name: string): unknown {
  const key = Object.keys(document).find(each => fold(each) === fold(name))
  return key === undefined ? undefined : document[key]
}
