/** Finds duplicate keys in JSON text, of which JSON.parse silently keeps only the last value. */

export interface DuplicateKey {
  /** Keys from the top, joined by dots. */
  path: string
  line: number
}

/** Returns the duplicate keys in `text`, which must be valid JSON. */
export function duplicateKeys(text: string): DuplicateKey[] {
  const found: DuplicateKey[] = []
  /** The enclosing maps and lists, each with its keys so far and the key whose value is being read. */
  const open: { keys: Set<string> | undefined; key: string }[] = []
  let [line, isKey] = [1, false]
  for (const [token] of text.matchAll(/"(?:[^"\\]|\\.)*"|[{}[\],:\n]/g)) {
    const around = open.at(-1)
    if (token === '\n') line += 1
    else if (token === '{') open.push({ keys: new Set(), key: '' })
    else if (token === '[') open.push({ keys: undefined, key: '' })
    else if (token === '}' || token === ']') open.pop()
    else if (token.startsWith('"') && isKey && around?.keys) {
      around.key = JSON.parse(token) as string
      if (around.keys.has(around.key)) found.push({ path: open.flatMap(each => each.key || []).join('.'), line })
      around.keys.add(around.key)
    }
    if (token !== '\n') isKey = token === '{' || (token === ',' && open.at(-1)?.keys !== undefined)
  }
  return found
}
