/** Returns the removed lines behind `- `, and then the added ones behind `+ `. The order of the lines does not count. */
export function lineDiff(before: readonly string[], after: readonly string[]): string[] {
  const [old, next] = [new Set(before), new Set(after)]
  return [
    ...[...old].flatMap(line => (next.has(line) ? [] : `- ${line}`)),
    ...[...next].flatMap(line => (old.has(line) ? [] : `+ ${line}`)),
  ]
}
