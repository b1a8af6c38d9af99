/**
 * Decides which free text may leave the company. The report is built from allowed fields, but messages quote names and errors, so they
 * are filtered again here.
 */
import { parseLogLine } from '../../../../lib/log.ts'
import { visible } from '../../../../lib/text/escaped-text.ts'

/** Credentials in URLs, tokens and peering secrets, and any long encoded value. */
const secrets = /(?<=:\/\/)\S*(?=@)|[\da-f]{8}(?:-[\da-f]{4}){3}-[\da-f]{12}|[\w+=]{32,}/gi

/** The fields of a log line that are reported. Paths, headers and the texts of errors are not among them. */
const logFields = ['peer', 'caller', 'upstream', 'target', 'reason', 'method', 'code', 'count']

export class Disclosure {
  readonly #partner: string | undefined
  readonly #others: RegExp | undefined
  readonly #ownNames: ReadonlySet<string>

  /** Without `partner`, the report covers all partners. */
  constructor(partner: string | undefined, others: readonly string[], ownName: string) {
    this.#partner = partner
    this.#ownNames = new Set([partner ?? '', ownName])
    const names = others.map(each => each.replaceAll(/[^\w-]/g, '.')).join('|')
    this.#others = names === '' ? undefined : new RegExp(`(?<![a-z\\d])(?:${names})(?![a-z\\d])`, 'i')
  }

  /** Returns the text without secrets. A text that names another partner, even as a part of a service's name, is withheld as a whole. */
  text(text: string): string {
    const isOfOthers = text.match(/[\w-]+/g)?.some(word => !this.#ownNames.has(word) && this.#others?.test(word))
    return isOfOthers ? '[withheld]' : visible(text.replaceAll(secrets, '[removed]'))
  }

  /** Returns undefined for a line that must be left out. A report for one partner has only the lines whose fields name that partner. */
  logLine(line: string): string | undefined {
    const { time, level, msg, fields } = parseLogLine(line) ?? {}
    if (!fields) return undefined
    const allowed = logFields.flatMap(name => (['string', 'number'].includes(typeof fields[name]) ? `${name}=${String(fields[name])}` : []))
    const peers = allowed.flatMap(each => /(?:@|\bpeer=)([a-z\d-]+)/.exec(each)?.[1] ?? [])
    if (this.#partner !== undefined && (peers.length === 0 || peers.some(each => each !== this.#partner))) return undefined
    return this.text([time, level, msg, ...allowed].join(' '))
  }
}
