/** A change of shares, imports, apps or ports, as data. Programs read the fields; only this file turns them into the lines of a diff. */

/** One statement of a config entry, a suspension, a revocation for files, an app or a port. */
export interface Statement {
  Kind:
    | 'exported-services'
    | 'imported-services'
    | 'service-intentions'
    | 'service-defaults'
    | 'service-resolver'
    | 'suspension'
    | 'revocation'
    | 'app'
    | 'port'
  /** The name of the entry, the suspended peer, the service or the app, or the `SERVICE@PEER` to which the port leads. */
  Name: string
  Service?: string
  Peer?: string
  Caller?: string
  Host?: string
  Origin?: string
  /** Set for an intention that denies its caller, and for an exception from the imports from all peers. */
  IsDenial?: boolean
  /** The whole statement, for people. */
  Text: string
}

export interface Difference extends Statement {
  Action: 'add' | 'remove'
}

/** Returns the removed statements, and then the added ones. The order of the statements does not count. */
export function differences(before: readonly Statement[], after: readonly Statement[]): Difference[] {
  const byLine = (statements: readonly Statement[]) => new Map(statements.map(each => [statementLine(each), each]))
  const [old, next] = [byLine(before), byLine(after)]
  return [
    ...[...old].flatMap(([line, each]): Difference[] => (next.has(line) ? [] : [{ Action: 'remove', ...each }])),
    ...[...next].flatMap(([line, each]): Difference[] => (old.has(line) ? [] : [{ Action: 'add', ...each }])),
  ]
}

export function statementLine({ Kind, Name, Text }: Statement): string {
  if (Kind === 'port') return Text
  return Kind === 'app' ? `app ${Name}: ${Text}` : `${Kind}/${Name}: ${Text}`
}

export function diffLine(difference: Difference): string {
  return `${difference.Action === 'add' ? '+' : '-'} ${statementLine(difference)}`
}

/** The two forms of a change in a response. */
export interface Diffed {
  /** Lines that begin with `+` or `-`. Empty if nothing changes. */
  Diff: string[]
  /** The lines of `Diff` as fields. */
  Changes: Difference[]
}

export function diffed(Changes: Difference[]): Diffed {
  return { Diff: Changes.map(diffLine), Changes }
}

export function joinedDiffs(first: Diffed, second: Diffed): Diffed {
  return { Diff: [...first.Diff, ...second.Diff], Changes: first.Changes && second.Changes && [...first.Changes, ...second.Changes] }
}
