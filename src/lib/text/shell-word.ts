/** Writes a text as one word of a POSIX shell, for commands that are printed to be pasted. */
export function shellWord(text: string): string {
  return /^[\w@%+=:,./-]+$/.test(text) ? text : `'${text.replaceAll("'", `'\\''`)}'`
}

/** Splits a line of words that `shellWord` has written. */
export function shellWords(line: string): string[] {
  return (line.match(/(?:'[^']*'|\\'|[^ '])+/g) ?? []).map(word => word.replaceAll(/'([^']*)'|\\(')/g, '$1$2'))
}
