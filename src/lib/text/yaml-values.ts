/** Turns a YAML document into plain values, in a time that is bounded by its size, and without blocking the process for long. */
import { setImmediate as nextTurn } from 'node:timers/promises'
import type { CST, Document, LineCounter, Node } from 'yaml'
import { visible } from './escaped-text.ts'
import { loadYaml } from './yaml-on-demand.ts'

const limits = {
  /** Anchors count too, because the library searches all earlier ones of both kinds to resolve an alias. */
  aliases: 5000,
  /** The size with all aliases expanded: the length of each text, plus `nodeSize` for each value. */
  expandedSize: 4 * 1024 * 1024,
  nodeSize: 16,
  /** The number of tokens that are parsed in one turn of the event loop. */
  tokensPerTurn: 2000,
} as const

/** Editors may show these characters as line breaks. The library does not, so a comment would swallow the text after them. */
const falseLineBreak = /[\r\v\f\x85\u2028\u2029](?=[ \t]*\S)/

export interface YamlValues {
  /** Every scalar is a string, except that a missing value, `null` and `~` are null. */
  value: unknown
  /** Returns the line of the value at `path`, or of its `key`. For one that is missing, it is that of the nearest value around it. */
  lineOf: (path: readonly PropertyKey[], key?: string) => number
}

/** Throws the error that `mistake` returns for the first mistake. */
export async function readYamlValues(source: string, mistake: (line: number, message: string) => Error): Promise<YamlValues> {
  const { LineCounter: Lines, isMap, isNode } = loadYaml()
  const lines = new Lines()
  const mistakeAt = (offset: number, message: string) => mistake(lines.linePos(offset).line, message)
  const [document, second] = compose(await tokensOf(source, lines), source.length)
  const falseBreak = falseLineBreak.exec(source)
  if (falseBreak) {
    const name = falseBreak[0] === '\r' ? 'a carriage return without a line feed' : `the character ${visible(falseBreak[0])}`
    throw mistakeAt(falseBreak.index, `this line has ${name}, which does not end it; save the file with LF or CRLF line endings`)
  }
  const [error] = document!.errors
  if (error) {
    const hasNoBreakSpace = source.split('\n')[lines.linePos(error.pos[0]).line - 1]?.includes('\u00a0')
    throw mistakeAt(error.pos[0], `${error.message}${hasNoBreakSpace ? '; replace the no-break spaces in this line by ordinary ones' : ''}`)
  }
  if (second) throw mistakeAt(second.range![0], 'write one document, without this "---"')
  const lineOf = (path: readonly PropertyKey[], key?: string) => {
    const node = path.map((_, at) => document!.getIn(path.slice(0, at + 1), true)).findLast(isNode) ?? document!.contents
    const found = (isMap(node) && node.items.find(each => String(each.key) === key)?.key) || node
    return lines.linePos(isNode(found) ? found.range![0] : 0).line
  }
  return { value: valuesOf(document!, mistakeAt), lineOf }
}

async function tokensOf(source: string, lines: LineCounter): Promise<CST.Token[]> {
  const { Lexer, Parser } = loadYaml()
  const [parser, tokens] = [new Parser(lines.addNewLine), [] as CST.Token[]]
  let count = 0
  lines.addNewLine(0)
  for (const lexeme of new Lexer().lex(source)) {
    tokens.push(...parser.next(lexeme))
    if (++count % limits.tokensPerTurn === 0) await nextTurn()
  }
  return [...tokens, ...parser.end()]
}

/** Returns the first two documents. */
function compose(tokens: CST.Token[], length: number): (Document | undefined)[] {
  const { stackTraceLimit } = Error
  // The library creates an error for each misplaced character, and their stack traces would take seconds.
  Error.stackTraceLimit = 0
  try {
    // The library's check of `uniqueKeys` takes quadratic time.
    const [first, second] = new (loadYaml().Composer)({ schema: 'failsafe', merge: true, uniqueKeys: false }).compose(tokens, true, length)
    return [first, second]
  } finally {
    Error.stackTraceLimit = stackTraceLimit
  }
}

function valuesOf(document: Document, mistake: (offset: number, message: string) => Error): unknown {
  const { isAlias, isMap, isNode, isScalar, isSeq } = loadYaml()
  const anchors = new Map<string, { node: Node; size: number }>()
  let aliases = 0

  const contentSize = (node: Node): number => {
    const refusal = (message: string, at = node) => mistake(at.range![0], message)
    if (isAlias(node)) {
      const size = anchors.get(node.source)?.size
      if (size === undefined) throw refusal('put quotes around a value that begins with *, or define that anchor before it')
      return size
    }
    // The library ignores an unknown tag, and would read `!env HOST` as `HOST`.
    if (node.tag?.startsWith('!')) throw refusal(`remove the tag ${node.tag}, or put quotes around a value that begins with !`)
    if (isScalar(node)) {
      if (node.type === 'PLAIN' && /^(?:|~|null|Null|NULL)$/.test(node.source!)) node.value = null
      return node.source?.length ?? 0
    }
    if (isSeq(node)) return node.items.reduce((sum: number, item) => sum + sizeOf(item), 0)
    if (!isMap(node)) return 0
    const keys = new Set<unknown>()
    return node.items.reduce((sum, { key, value }) => {
      if (!isScalar(key)) throw refusal('write a key as plain text', isNode(key) ? key : node)
      if (keys.has(key.value)) throw refusal(`keys must be unique, and ${JSON.stringify(key.source)} is repeated`, key)
      keys.add(key.value)
      const size = sizeOf(key) + sizeOf(value)
      const merged = key.source === '<<' ? (isSeq(value) ? value.items : [value]) : []
      if (!merged.every(each => isMap(isAlias(each) ? anchors.get(each.source)!.node : each)))
        throw refusal('<< needs the alias of a mapping', key)
      return sum + size
    }, 0)
  }

  const sizeOf = (node: unknown): number => {
    if (!isNode(node)) return 0
    if ((node.anchor || isAlias(node)) && ++aliases > limits.aliases)
      throw mistake(node.range![0], `write at most ${limits.aliases} aliases and anchors`)
    // An alias inside its own anchor would never end.
    if (node.anchor) anchors.set(node.anchor, { node, size: Infinity })
    const size = limits.nodeSize + contentSize(node)
    if (size > limits.expandedSize)
      throw mistake(node.range![0], `with its aliases expanded, this exceeds ${limits.expandedSize / 1024 / 1024} MiB; use fewer of them`)
    if (node.anchor) anchors.set(node.anchor, { node, size })
    return size
  }

  sizeOf(document.contents)
  return document.toJS({ maxAliasCount: -1 })
}
