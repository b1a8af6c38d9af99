/** Parses and validates one file of `isthmus apply`. Its keys are named as the flags of `share` and `import` are. */
import { onlyExcepts } from '../../../mesh/sharing/shares.ts'
import { exceptedPaths } from '../../../mesh/sharing/excepted-paths.ts'
import { existsSync, realpathSync, statSync } from 'node:fs'
import { METHODS } from 'node:http'
import { isIP } from 'node:net'
import { dirname, resolve } from 'node:path'
import * as z from 'zod'
import { apiDuration, isLifetime, lifetimeAdvice, readDuration } from '../../../lib/duration.ts'
import { messageOf } from '../../../lib/errors.ts'
import { readSmallFile } from '../../../lib/host/user-input.ts'
import { hostPort } from '../../../lib/net/address.ts'
import { shellWord } from '../../../lib/text/shell-word.ts'
import { readYamlValues } from '../../../lib/text/yaml-values.ts'
import { UserError } from '../../../lib/user-error.ts'
import { parseAppUrl, parseServerName } from '../../../mesh/catalog/app-url.ts'
import { hostService } from '../../../mesh/catalog/single-host.ts'
import { hostSource } from '../../../mesh/catalog/source-address.ts'
import { importProblem } from '../../../mesh/config/imported-services.ts'
import { readRate } from '../../../mesh/config/rate.ts'
import { formPostAt, validOrigin } from '../../../mesh/match/allowed-origin.ts'
import { isHostChoice } from '../../../mesh/match/host-rewrite.ts'
import { storedHost } from '../../../mesh/names/imported-hosts.ts'
import { nameKey } from '../../../mesh/names/service-name.ts'
import type { ListedFile, ListedImport, ListedShare } from '../../../wire/sharing/apply.ts'
import { PortRequest } from '../../../wire/sharing/apps.ts'
import { certificatesOfFile } from '../apps/ca-file.ts'
import { isAutoPort, requestedPort } from '../apps/local-port.ts'
import { demandAppName } from '../apps/resolve-app.ts'
import { readShareRequest } from '../../mesh/sharing/share-request.ts'

/** Converts a value with a function that throws, such as the parser of a flag. */
function parsedBy<In, Out>(schema: z.ZodType<In>, parse: (value: In) => Out) {
  return schema.transform((value, context) => {
    try {
      return parse(value)
    } catch (error) {
      context.issues.push({ code: 'custom', message: messageOf(error), input: value })
      return z.NEVER
    }
  })
}

const mapping = <Shape extends z.ZodRawShape>(shape: Shape) => z.strictObject(shape, `use the keys ${Object.keys(shape).join(', ')}`)
const listOf = <Item>(item: z.ZodType<Item>) => z.array(item, 'write a list, or [] for none')
const textOrEmpty = z.string({ error: ({ input }) => (input === null ? 'write a value' : 'write one value') })
const text = textOrEmpty.min(1, 'write a value')
const count = text.regex(/^\d{1,15}$/, 'write a whole number').transform(Number)
const yesOrNo = z.enum(['true', 'false'], 'write true or false').transform(value => value === 'true')
// An empty list of paths would allow every request.
const texts = z.preprocess(value => [value].flat(), z.array(text).min(1, 'write at least one value').max(50, 'write at most 50 values'))
const listAdvice = 'write several values as a list, such as [a, b]'
const words = texts
  .transform(all => all.flatMap(each => each.split(',')).flatMap(each => each.trim() || []))
  .refine(all => all.length > 0, 'write a value')
  .refine(all => !all.some(each => /[\s;]/.test(each)), listAdvice)
  .refine(all => !all.some(each => /[\uff01-\uff5e]/.test(each)), 'replace the full-width characters by ordinary ones')
// A path may contain these characters, and splitting it would widen a share that is already applied.
const paths = texts.refine(all => !all.some(each => /[,;\s]\//.test(each)), listAdvice)

/** Matches an expiry as people write it, such as `30d`, `1h30m`, `2 weeks`, `30` or `2027-01-31`. */
const expiryLike =
  /^(?:(?:\d+(?:\.\d+)? ?(?:ms|[smhdwy]|(?:sec|second|min|minute|hr|hour|day|wk|week|mo|month|yr|year)s?) ?)+|\d+|\d{4}-\d\d-\d\d(?:[T ].*)?)$/i
// The same key of a share is its lifetime.
const callerNames = texts
  .refine(
    all => !all.flatMap(each => each.split(',')).some(each => expiryLike.test(each.trim())),
    'an import does not expire, and this key names its local callers; remove it, or write a service such as web',
  )
  .transform((all): unknown => all)
  .pipe(words)

function asFlags(values: Record<string, string | number | string[] | undefined>): string {
  return Object.entries(values)
    .flatMap(([name, value = []]) => [value].flat().map(each => `--${name} ${shellWord(String(each))}`))
    .join(' ')
}

const shareItem = parsedBy(
  mapping({
    with: words,
    path: paths.exactOptional(),
    except: paths.exactOptional(),
    method: words.exactOptional(),
    for: text.refine(isLifetime, lifetimeAdvice).exactOptional(),
    rate: text.refine(readRate, 'write a rate such as 100/s, 600/m or 1000/h').exactOptional(),
    burst: count.exactOptional(),
    concurrency: count.exactOptional(),
    members: words.exactOptional(),
  }),
  ({ with: named, ...item }): Omit<ListedShare, 'line'>[] => {
    if (named.some(each => /(?:^|@)\*$/.test(each))) throw new UserError("name each partner; '*@PEER' stands for all callers of one")
    if (item.burst && !item.rate) throw new UserError('burst needs a rate')
    const given = named.map(each => (each.includes('@') ? each : `${hostService}@${each}`))
    const ttlMs = item.for === undefined ? undefined : readDuration(item.for)
    const { callers, members } = readShareRequest({
      services: [''],
      callers: given,
      paths: item.path,
      except: item.except,
      members: item.members,
      ttlMs,
    })
    const methods = item.method?.map(each => each.toUpperCase()) ?? []
    const unknown = methods.find(each => !METHODS.includes(each))
    if (unknown) throw new UserError(`${JSON.stringify(unknown)} is not an HTTP method; write one such as GET`)
    const rate = readRate(item.rate ?? '')
    const limits = { ...rate, requestsMaxBurst: item.burst ?? rate?.requestsMaxBurst, maxConcurrentRequests: item.concurrency }
    // `/v1` includes `/v1/`, and the agent cannot list the paths of a share that has both.
    const distinctPaths = item.path?.filter((path, _, all) => !all.some(each => `${each}/` === path)) ?? []
    const ttl = item.for && apiDuration(item.for)
    // Beside exceptions, the path `/` is stored like no path.
    const requests = item.except
      ? { paths: distinctPaths.includes('/') ? [] : distinctPaths, except: exceptedPaths(item.except) }
      : { paths: distinctPaths }
    const share = { flags: asFlags(item), terms: { ...requests, methods, limits }, ttl, members }
    return callers.map(({ name, peer }) => ({ ...share, caller: `${name}@${nameKey(peer)}` }))
  },
)

/** An item that states only exceptions keeps the terms of the app's wildcard for its peer, because its own share overrides that one. */
function withWildcardTerms<Item extends Omit<ListedShare, 'line'>>(item: Item, all: readonly Item[]): Item {
  const wildcard = all.find(each => each !== item && each.caller === item.caller.replace(/^[^@]*/, '*'))
  if (!wildcard || item.ttl || !onlyExcepts(item.terms)) return item
  const except = exceptedPaths([...(wildcard.terms.except ?? []), ...item.terms.except!])
  const allowed = wildcard.terms.paths.includes('/') ? [] : wildcard.terms.paths
  return {
    ...item,
    flags: `${wildcard.flags} ${item.flags}`.trim(),
    terms: { ...wildcard.terms, paths: allowed, except },
    ttl: wildcard.ttl,
  }
}

function readCaFile(path: string) {
  // Opening a named pipe would block the agent.
  if (!statSync(path).isFile()) throw new UserError(`${path} must be a regular file`)
  return { path, pems: certificatesOfFile(path, readSmallFile(path)) }
}

/** The directory of the file that is being validated, and the CA files that its apps have named. */
let current = { directory: '', caFiles: new Map<string, ReturnType<typeof readCaFile>>(), referenced: new Set<string>() }

function caFileNamed(name: string) {
  const { directory, caFiles, referenced } = current
  if (!caFiles.has(name)) {
    const asWritten = resolve(directory, name)
    // If the directory is a symbolic link, `..` may also mean the parent of its target.
    const path = existsSync(asWritten) ? asWritten : resolve(realpathSync(directory), name)
    referenced.add(asWritten).add(path)
    caFiles.set(name, readCaFile(path))
  }
  return caFiles.get(name)!
}

const appItem = parsedBy(
  mapping({
    name: text.regex(/^[\w.-]+$/, 'write the name of one service'),
    app: parsedBy(text, url => parseAppUrl(url, { isLenient: true })).optional(),
    'app-ca': parsedBy(text, caFileNamed).optional(),
    'app-server-name': parsedBy(text, parseServerName).optional(),
    'host-header': textOrEmpty
      .refine(
        value => value === '' || isHostChoice(value),
        `write HOST or HOST:PORT, "@mesh" for the service's own names, or "" for the caller's`,
      )
      .optional(),
    'source-address': text.refine(value => value === hostSource || isIP(value) === 4, 'write host, or an IPv4 address').optional(),
    'forward-certs': yesOrNo.optional(),
    shares: listOf(shareItem),
  }),
  ({ name, app, 'app-ca': ca, 'forward-certs': ForwardCerts, shares: groups, ...others }) => {
    const { 'app-server-name': ServerName, 'host-header': HostHeader, 'source-address': SourceAddress } = others
    const shares = demandDistinct(groups.flat(), each => each.caller)
    if (app) demandAppName(name)
    if (
      app?.protocol === 'tcp' &&
      (HostHeader || shares.some(({ terms }) => terms.except || terms.paths.length + terms.methods.length > 0))
    )
      throw new UserError(`path, except, method and host-header need an HTTP app, and ${name} is tcp`)
    if ((ca || ServerName) && app?.scheme !== 'https')
      throw new UserError(`${ca ? 'app-ca' : 'app-server-name'} needs an app at an https:// address`)
    if (SourceAddress && !app) throw new UserError('source-address needs the key app')
    const certsFlag = ForwardCerts === undefined ? '' : ` --${ForwardCerts ? '' : 'no-'}forward-certs`
    const flags = asFlags({ app: app?.url, 'app-ca': ca?.path, ...others }) + certsFlag
    const settings = flags ? { URL: app?.url, CA: ca?.pems ?? '', ServerName, HostHeader, SourceAddress, ForwardCerts } : undefined
    return { name, flags, settings, warning: app?.warning, groups: groups.map(group => group.map(each => withWildcardTerms(each, shares))) }
  },
)

const importItem = parsedBy(
  mapping({
    service: text.regex(/^(?:[\w.-]+\*?|\*)@(?:[\w-]+|\*)$/, 'write SERVICE@PEER'),
    listen: text.optional(),
    for: callerNames.optional(),
    host: words.optional(),
    'allow-origin': words.optional(),
    'allow-form-post': words.optional(),
    'all-peers': yesOrNo.optional(),
  }),
  ({
    service: named,
    listen: given,
    for: listedCallers,
    host = [],
    'allow-origin': allowed = [],
    'allow-form-post': formPosts = [],
    'all-peers': allPeers,
  }): Omit<ListedImport, 'line'> => {
    const target = nameKey(named)
    const [service, peer] = target.split('@') as [string, string]
    if (given && target.includes('*'))
      throw new UserError('a port leads to one service; leave out listen, or name the service and its peer')
    if (allPeers && peer !== '*') throw new UserError("all-peers needs a service such as 'db@*'")
    const [callers, hosts, sites] = [listedCallers ?? (given ? [] : [hostService]), host.map(storedHost), allowed.map(validOrigin)]
    const origins = [...sites, ...formPosts.map(formPostAt)]
    const problem = importProblem(peer, { name: service, callers, hosts })
    if (problem !== undefined) throw new UserError(problem)
    const port = given && requestedPort(PortRequest.parse({ service, peer, listen: given, allowedOrigins: origins }), undefined)
    const address = port ? hostPort(port.localBindAddress!, port.localBindPort!) : undefined
    const listen = given && isAutoPort(given) ? address!.replace(/\d+$/, 'auto') : address
    const flags =
      asFlags({ listen, for: callers, host: hosts, 'allow-origin': sites, 'allow-form-post': formPosts }) + (allPeers ? ' --all-peers' : '')
    return { target, flags, terms: { listen, callers, hosts, origins, ...(allPeers && { isForAllPeers: true }) } }
  },
)

function demandDistinct<Item>(items: Item[], ...namesOf: ((item: Item) => string)[]): Item[] {
  for (const nameOf of namesOf)
    for (const [name, same] of Map.groupBy(items, each => nameKey(nameOf(each))))
      if (same.length > 1) throw new UserError(`${name} is listed twice; keep one`)
  return items
}

/** Names what an import occupies: its port, or else only its own name. */
export const portOf = ({ target, terms: { listen } }: Pick<ListedImport, 'target' | 'terms'>) =>
  listen && !isAutoPort(listen) ? listen : target

const accessFile = mapping({
  apps: parsedBy(listOf(appItem), apps => demandDistinct(apps, each => each.name)).default([]),
  imports: parsedBy(listOf(importItem), imports => demandDistinct(imports, each => each.target, portOf)).default([]),
})

/** Throws an error that names the line of the first mistake. Adds the files that the items refer to, even missing ones, to `referenced`. */
export async function parseAccessFile(source: string, path: string, referenced = new Set<string>()): Promise<ListedFile> {
  const { value, lineOf } = await readYamlValues(source, (line, message) => new UserError(`${path}:${line}: ${message}`))
  if (Object.keys(value ?? {}).length === 0) throw new UserError(`${path} is empty. To withdraw all that it has listed, write: apps: []`)
  current = { directory: dirname(path), caFiles: new Map(), referenced }
  const { data, error } = accessFile.safeParse(value)
  if (data)
    return {
      path,
      apps: data.apps.map(({ groups, ...app }, at) => ({
        ...app,
        line: lineOf(['apps', at]),
        shares: groups.flatMap((group, index) => group.map(share => ({ ...share, line: lineOf(['apps', at, 'shares', index]) }))),
      })),
      imports: data.imports.map((item, at) => ({ ...item, line: lineOf(['imports', at]) })),
    }
  const issue = error.issues.find(each => each.code === 'unrecognized_keys') ?? error.issues[0]!
  const unknownKey = issue.code === 'unrecognized_keys' ? issue.keys[0] : undefined
  const subject =
    unknownKey === undefined
      ? `${issue.path.findLast(each => typeof each === 'string') ?? 'the file'}:`
      : `unknown key ${JSON.stringify(unknownKey)};`
  throw new UserError(`${path}:${lineOf(issue.path, unknownKey)}: ${subject} ${issue.message}`)
}
