/** `RequestNormalization` of the mesh entry: how a sidecar changes or rejects a request before it applies the intentions. The steps are Envoy's, in its order. */
import * as z from 'zod'

export const RequestNormalization = z.object({
  insecureDisablePathNormalization: z.boolean().optional(),
  mergeSlashes: z.boolean().optional(),
  pathWithEscapedSlashesAction: z.string().optional(),
  headersWithUnderscoresAction: z.string().optional(),
})
export type RequestNormalization = z.infer<typeof RequestNormalization>

const slashActions = [
  'IMPLEMENTATION_SPECIFIC_DEFAULT',
  'KEEP_UNCHANGED',
  'REJECT_REQUEST',
  'UNESCAPE_AND_REDIRECT',
  'UNESCAPE_AND_FORWARD',
]
const underscoreActions = ['ALLOW', 'REJECT_REQUEST', 'DROP_HEADER']

export function normalizationProblem(settings: RequestNormalization = {}): string | undefined {
  const check = (name: string, value: string | undefined, known: string[]) =>
    value && !known.includes(value)
      ? `RequestNormalization.${name} ${JSON.stringify(value)} is invalid; use one of ${known.join(', ')}`
      : undefined
  return (
    check('PathWithEscapedSlashesAction', settings.pathWithEscapedSlashesAction, slashActions) ??
    check('HeadersWithUnderscoresAction', settings.headersWithUnderscoresAction, underscoreActions)
  )
}

interface Request {
  readonly path: string
  /** Lower-case name, value, name, value… */
  readonly headers: readonly string[]
}

export interface Normalized {
  path: string
  /** Names of the headers to remove. */
  dropped: string[]
  /** 307 is a redirect to `path`. */
  refusal?: { status: 400 | 307; text: string }
}

export function normalize(settings: RequestNormalization, { path: sent, headers }: Request): Normalized {
  const { pathWithEscapedSlashesAction: slashes, headersWithUnderscoresAction: underscores } = settings
  const reject = (text: string): Normalized => ({ path: sent, dropped: [], refusal: { status: 400, text } })
  const dropped = underscores && underscores !== 'ALLOW' ? headers.filter((name, i) => i % 2 === 0 && name.includes('_')) : []
  if (dropped.length > 0 && underscores !== 'DROP_HEADER') return reject('a header name has an underscore')
  const unescaped = sent.replace(/%2f|%5c/gi, decodeURIComponent)
  const text = 'the path has an escaped slash'
  if (unescaped !== sent && slashes === 'REJECT_REQUEST') return reject(text)
  let path = slashes?.startsWith('UNESCAPE') ? unescaped : sent
  if (!settings.insecureDisablePathNormalization) path = canonical(path)
  if (settings.mergeSlashes) path = path.replace(/\/{2,}/g, '/')
  if (unescaped === sent || slashes !== 'UNESCAPE_AND_REDIRECT') return { path, dropped }
  // A location that begins with two slashes would name another host.
  return { path: path.replace(/^[/\\]+/, '/'), dropped, refusal: { status: 307, text } }
}

/** For diagnostics: the request as intentions see it, or why it does not get that far. */
export function afterNormalization<R extends Request>(settings: RequestNormalization | undefined, request: R): R | string {
  if (settings === undefined) return request
  const { path, dropped, refusal } = normalize(settings, request)
  if (refusal) return `${refusal.text}: RequestNormalization of the mesh entry responds with ${refusal.status}`
  return { ...request, path, headers: request.headers.filter((_, i, all) => !dropped.includes(all[i - (i % 2)]!)) }
}

/** RFC 3986, 6.2.2.2 and 6.2.2.3, with backslashes as slashes. A path with a malformed escape stays as it is: decoding could make a new escape of it. */
function canonical(path: string): string {
  if (!/[%\\]|\/\./.test(path) || /%(?![0-9a-f]{2})/i.test(path)) return path
  const decoded = path.replace(/%(?:2[de]|3\d|[46][1-9a-f]|[57][0-9a]|5f|7e)/gi, decodeURIComponent)
  const segments = decoded.split(/[/\\]/).slice(1)
  const kept: string[] = []
  for (const [i, segment] of segments.entries()) {
    if (segment === '..') kept.pop()
    if (segment !== '.' && segment !== '..') kept.push(segment)
    else if (i === segments.length - 1) kept.push('')
  }
  return `/${kept.join('/')}`
}
