/** Returns the arguments of the first `isthmus` command after `line`, with its placeholders filled in. */
export function advised(text: string, line: RegExp, fill: Record<string, string> = {}): string {
  const printed = line.test(text) && /(?<="isthmus )[^"]*|(?<=isthmus )[^\n;)]*/.exec(text.slice(text.search(line)))?.[0]
  if (!printed) throw new Error(`no advice for ${line} in: ${text}`)
  return Object.entries(fill).reduce((each, [name, value]) => each.replace(name, value), printed)
}
