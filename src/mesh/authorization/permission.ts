/**
 * Compiles the L7 permissions of an intention. All parts of a permission must match, and the first matching permission decides. Regexes run
 * on a linear-time engine and match whole values.
 *
 * Errors deny access. A permission that cannot be compiled denies what it would have matched. If a request matches a permission but lacks
 * the JWT that it requires, later permissions are not tried.
 */
import type { JwtRequirement, Permission } from '../config/intention-entry.ts'
import { compileHeader, compileRegex, matchesPath, never, type HeadersMatch } from '../match/header-match.ts'
import { requirementHolds, unmetRequirement, type TokenExplainer, type TokenReader } from './jwt.ts'
import {
  derivedForms,
  differsDecoded,
  formsOf,
  precedingForms,
  withAndWithoutSlash,
  withFinalSlash,
  type JudgedPath,
  type PathForm,
} from '../match/path.ts'
import { isPlainPath, lowerAscii, pathText } from '../match/text.ts'
import type { HttpFacts } from '../match/http-facts.ts'
import type { Limited } from '../match/overrides.ts'

/** Matches one form of a request's path, such as the raw or the decoded one. `text` is that form as text, and `sent` is the same as bytes. */
type PathMatch = (text: string, form: PathForm, sent: string) => boolean

interface CompiledPermission {
  allow: boolean
  path: PathMatch | undefined
  /** Matches the path as lenient routers do, ignoring case and a trailing slash. Set only for a permission that can deny. */
  lenientPath: PathMatch | undefined
  methods: ReadonlySet<string> | undefined
  headers: readonly HeadersMatch[]
  headerNames: readonly string[]
  jwt: JwtRequirement | undefined
}

/** No permission matched: the default decides. */
export const unmatched = -1
/** Result for a request that lacks the JWT which its first matching permission requires. */
export const unproven = -2

/** Whether a permission matches, for diagnostics. */
export interface PermissionMatch {
  permission: number
  allow: boolean
  matches: boolean
  /** Names the part that does not match: `method`, `path`, `header x-role`, or a problem with the token. */
  why: string
  /** Set if `why` names a header. */
  isOfHeader?: boolean
  /** Set if `why` is a problem with the token. */
  isOfToken?: boolean
}

export class Permissions {
  /** By index: whether the permission allows matching requests. */
  readonly allows: readonly boolean[]
  readonly #list: readonly CompiledPermission[]
  readonly #defaultAllow: boolean
  /** True if a path pattern has escapes, so that even a plain path must be compared with its decoded form. */
  readonly #alwaysDecodes: boolean
  /** True if a path pattern is a regex or not plain ASCII, so that paths must be converted to text before matching. */
  readonly #readsText: boolean

  constructor(permissions: readonly Permission[], defaultAllow: boolean) {
    this.#list = permissions.map(compilePermission)
    this.allows = this.#list.map(permission => permission.allow)
    this.#defaultAllow = defaultAllow
    this.#readsText = permissions.some(({ http }) => http?.pathRegex || !isPlainPath(http?.pathExact || http?.pathPrefix || ''))
    this.#alwaysDecodes = permissions.some(({ http }) => differsDecoded(http))
  }

  /**
   * The index of the permission that decides, or `unmatched` or `unproven`. All forms of the path are checked, and the strictest result
   * counts.
   */
  judge(facts: HttpFacts, path: JudgedPath, tokens?: TokenReader): number {
    const raw = this.#first(facts, path, 'raw', tokens)
    if (!this.#allowed(raw)) return raw
    for (const form of this.#formsToCheck(path)) {
      const index = form === 'raw' ? raw : this.#first(facts, path, form, tokens)
      if (!this.#allowed(index)) return index
    }
    return raw
  }

  /** Returns the index of the first matching permission, or `unmatched`, for each form of the path. */
  matchesByForm(facts: HttpFacts, path: JudgedPath): number[] {
    return this.#formsToCheck(path).map(form => this.#first(facts, path, form, undefined))
  }

  /** For diagnostics: whether each permission matches, in which form of the path, and if not, which part fails. */
  explain(facts: HttpFacts, path: JudgedPath, tokens?: TokenExplainer): PermissionMatch[] {
    const forms = this.#formsToCheck(path)
    const isRefused = !this.#allowed(this.judge(facts, path, tokens))
    return this.#list.map((each, permission) => {
      const { allow, jwt } = each
      const matchesAs = (form: PathForm) => mismatch(each, facts, pathText(path[form]), form, path[form]) === 0
      const form = forms.find(matchesAs)
      const outside = allow && isRefused && form === 'raw' && forms.find(name => !matchesAs(name))
      if (outside) return { permission, allow, matches: false, why: `path, which apps may read as ${path[outside]}` }
      if (form === undefined) {
        const lenient = forms.some(name => refusesLeniently(each, facts, pathText(path[name]), name, path[name], tokens))
        const lacking = lenient && allow && unmetRequirement(jwt!, tokens)
        if (lenient) return { permission, allow, matches: !allow, why: lacking || lenientReading, ...(lacking && { isOfToken: true }) }
        const part = mismatch(each, facts, pathText(path.raw), 'raw', path.raw)
        return {
          permission,
          allow,
          matches: false,
          why: part < firstHeader ? partNames[part]! : `header ${each.headerNames[part - firstHeader]}`,
          ...(part >= firstHeader && { isOfHeader: true }),
        }
      }
      const unmet = jwt === undefined ? undefined : unmetRequirement(jwt, tokens)
      const read = form === 'raw' ? '' : `the path, ${form}, is ${path[form]}`
      return { permission, allow, matches: unmet === undefined, why: unmet ?? read, ...(unmet && { isOfToken: true }) }
    })
  }

  #formsToCheck(path: JudgedPath): readonly PathForm[] {
    if (path.raw === path.decoded && path.raw === path.loose && !this.#alwaysDecodes) return onlyRaw
    const differs = (form: keyof typeof precedingForms) => path[form] !== path[precedingForms[form]]
    return ['raw', ...derivedForms.filter(form => differs(form) || (form === 'decoded' && this.#alwaysDecodes))]
  }

  #allowed(index: number): boolean {
    return index >= 0 ? this.allows[index]! : index === unmatched && this.#defaultAllow
  }

  #first(facts: HttpFacts, path: JudgedPath, form: PathForm, tokens: TokenReader | undefined): number {
    const text = this.#readsText ? pathText(path[form]) : path[form]
    for (let i = 0; i < this.#list.length; i++) {
      const permission = this.#list[i]!
      if (mismatch(permission, facts, text, form, path[form]) !== 0) {
        if (refusesLeniently(permission, facts, text, form, path[form], tokens)) return permission.allow ? unproven : i
        continue
      }
      if (permission.jwt === undefined || requirementHolds(permission.jwt, tokens)) return i
      // The request matches but lacks the JWT. As in Consul, it does not fall through to later permissions.
      return permission.allow ? unproven : unmatched
    }
    return unmatched
  }
}

/** Names of the results of `mismatch`; headers follow. */
const partNames = ['', 'method', 'path'] as const
const firstHeader = partNames.length
const onlyRaw = ['raw'] as const
const lenientReading = 'the path differs only in case or by a slash at its end, which apps may ignore'

/**
 * True if the permission denies the request when its path is matched leniently. Express and other frameworks serve `/ADMIN` and `/admin/`
 * as `/admin`. A permission that would deny the exact path therefore denies these spellings too, but a permission never allows them.
 */
function refusesLeniently(
  permission: CompiledPermission,
  facts: HttpFacts,
  text: string,
  form: PathForm,
  sent: string,
  tokens: TokenReader | undefined,
): boolean {
  const { lenientPath, allow, jwt } = permission
  if (lenientPath === undefined || mismatch(permission, facts, text, form, sent, lenientPath) !== 0) return false
  return jwt === undefined || requirementHolds(jwt, tokens) !== allow
}

/** Returns undefined if the permissions treat all paths and methods alike. */
export function limitedBy(permissions: readonly Permission[] = []): Limited | undefined {
  const methods = permissions.some(({ http }) => http?.methods?.length)
  const paths = permissions.some(({ http }) => http?.pathExact || http?.pathRegex || (http?.pathPrefix || '/') !== '/')
  return methods || paths ? { methods, paths } : undefined
}

/** Returns a number that identifies the first part of the permission that the request does not match, or 0 if all parts match. */
function mismatch(
  permission: CompiledPermission,
  facts: HttpFacts,
  text: string,
  form: PathForm,
  sent: string,
  path = permission.path,
): number {
  if (permission.methods !== undefined && !permission.methods.has(facts.method)) return 1
  if (path !== undefined && !path(text, form, sent)) return 2
  const { headers } = permission
  for (let i = 0; i < headers.length; i++) if (!headers[i]!(facts.headers, facts.authority)) return firstHeader + i
  return 0
}

function compilePermission(permission: Permission): CompiledPermission {
  const http = permission.http
  const path = compilePath(http)
  const list = http?.header ?? []
  const headers = list.map(compileHeader)
  const broken = path === never || headers.includes(never)
  const allow = permission.action === 'allow' && !broken
  return {
    allow,
    path: path === never ? undefined : path,
    lenientPath: allow && permission.jwt === undefined ? undefined : compileLenientPath(http),
    methods: http?.methods?.length ? new Set(http.methods.map(method => method.toUpperCase())) : undefined,
    headers: headers.filter(header => header !== never),
    headerNames: list.filter((_, i) => headers[i] !== never).map(({ name }) => name),
    jwt: permission.jwt,
  }
}

function compilePath(http: Permission['http']): PathMatch | undefined | typeof never {
  if (http?.pathExact) {
    const wanted = formsOf(http.pathExact)
    return (text, form) => text === wanted[form]
  }
  if (http?.pathPrefix) {
    const wanted = formsOf(http.pathPrefix)
    return (text, form) => text.startsWith(wanted[form])
  }
  if (http?.pathRegex) {
    const regex = compileRegex(http.pathRegex)
    return regex === undefined ? never : (text, _form, sent) => matchesPath(regex, sent, text)
  }
  return undefined
}

/**
 * Compiles a path match that ignores case and, except for a prefix, a trailing slash. A regex specifies case sensitivity itself.
 */
function compileLenientPath(http: Permission['http']): PathMatch | undefined {
  const pattern = http?.pathExact || http?.pathPrefix
  if (!pattern) {
    const withSlash = compilePath(http?.pathRegex ? { pathRegex: withFinalSlash(http.pathRegex) } : undefined)
    if (withSlash === undefined || withSlash === never) return undefined
    return (text, form, sent) => text.endsWith('/') && withSlash(text, form, sent)
  }
  const wanted = new Map(Object.entries(formsOf(pattern)).map(([form, path]) => [form, lowerAscii(path)]))
  if (!http.pathExact) return (text, form) => lowerAscii(text).startsWith(wanted.get(form)!)
  const spellings = new Map([...wanted].map(([form, path]) => [form, withAndWithoutSlash(path)]))
  return (text, form) => spellings.get(form)!.includes(lowerAscii(text))
}
