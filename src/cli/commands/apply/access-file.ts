/** Reads and validates the file of `isthmus apply`. It asks no agent, so an invalid file changes nothing. */
import { statSync } from 'node:fs'
import { readFile, stat } from 'node:fs/promises'
import { METHODS } from 'node:http'
import { isIP } from 'node:net'
import { dirname, resolve } from 'node:path'
import * as z from 'zod'
import { isAutoPort, requestedPort } from '../../../agent/apps/local-port.ts'
import { demandAppName } from '../../../agent/apps/resolve-app.ts'
import { callerOf, readShareRequest } from '../../../agent/sharing/share-request.ts'
import { groupBy } from '../../../lib/collections/group-by.ts'
import { messageOf } from '../../../lib/errors.ts'
import { readSmallFile } from '../../../lib/host/user-input.ts'
import { hostPort } from '../../../lib/net/address.ts'
import { visible } from '../../../lib/text/escaped-text.ts'
import { shellWord } from '../../../lib/text/shell-word.ts'
import { decodeText } from '../../../lib/text/text-file.ts'
import { loadYaml } from '../../../lib/text/yaml-on-demand.ts'
import { valuesOf } from '../../../lib/text/yaml-values.ts'
import { UserError } from '../../../lib/user-error.ts'
import { parseAppUrl, parseServerName } from '../../../mesh/catalog/app-url.ts'
import { hostService } from '../../../mesh/catalog/single-host.ts'
import { hostSource } from '../../../mesh/catalog/source-address.ts'
import { isHostHeader } from '../../../mesh/match/host-rewrite.ts'
import { nameKey } from '../../../mesh/names/service-name.ts'
import { commaSeparated, durationMs, durationText, wholeNumber } from '../../command.ts'
import { certificatesOfFile } from '../share-app.ts'
import { isBarePeer } from '../share-callers.ts'
import { parseLifetime } from '../share.ts'
import { parseRate, quotaOf } from '../../quota-flags.ts'
import { PortRequest } from '../../../wire/apps.ts'

export interface ListedShare {
  /** As `SERVICE@PEER`. */
  caller: string
  /** The terms as flags of `isthmus share`. */
  flags: string
  terms: { Paths: string[]; Methods: string[]; TTL: string | undefined; Limits: Record<string, number> }
}

export interface ListedApp {
  name: string
  address: {
    URL: string
    CA: string
    ServerName: string | undefined
    HostHeader: string | undefined
    SourceAddress: string | undefined
    ForwardCerts: boolean | undefined
  }
  /** The address as flags of `isthmus share`. */
  flags: string
  shares: ListedShare[]
  warning?: string
}

export interface ListedPort {
  Service: string
  Peer: string
  Listen: string
  AllowedOrigins: string[]
}

export interface AccessFile {
  apps: ListedApp[]
  ports: ListedPort[]
}

const maxBytes = 256 * 1024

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
const text = z.string('write one value').min(1, 'write a value')
// An empty list of paths would allow every request.
const texts = z.preprocess(value => [value].flat(), z.array(text).min(1, 'write at least one value').max(50, 'write at most 50 values'))
const listAdvice = 'write several values as a list, such as [a, b]'
const words = texts
  .transform(all => commaSeparated(all.join()))
  .refine(all => all.length > 0, 'write a value')
  .refine(all => !all.some(each => /[\s;]/.test(each)), listAdvice)
// A path may contain these characters, and splitting it would widen a share that an earlier release has applied.
const paths = texts.refine(all => !all.some(each => /[,;\s]\//.test(each)), listAdvice)
const validFor = (parse: (value: string) => unknown) => parsedBy(text, value => (parse(value), value))

export function asFlags(values: Record<string, string | number | string[] | undefined>): string {
  return Object.entries(values)
    .flatMap(([name, value = []]) => [value].flat().map(each => `--${name} ${shellWord(String(each))}`))
    .join(' ')
}

const shareItem = parsedBy(
  mapping({
    with: words,
    path: paths.exactOptional(),
    method: words.exactOptional(),
    for: validFor(parseLifetime).exactOptional(),
    rate: validFor(parseRate).exactOptional(),
    burst: parsedBy(text, wholeNumber).exactOptional(),
    concurrency: parsedBy(text, wholeNumber).exactOptional(),
  }),
  ({ with: named, rate, ...item }): ListedShare[] => {
    if (named.some(each => /(?:^|@)\*$/.test(each))) throw new UserError("name each partner; '*@PEER' stands for all callers of one")
    if (item.burst && !rate) throw new UserError('burst needs a rate')
    const given = named.map(each => (isBarePeer(each) ? `${hostService}@${each}` : each))
    const ttlMs = item.for === undefined ? undefined : durationMs(item.for)
    const { callers } = readShareRequest({ services: [''], callers: given, paths: item.path, ttlMs })
    const Methods = item.method?.map(each => each.toUpperCase()) ?? []
    const unknown = Methods.find(each => !METHODS.includes(each))
    if (unknown) throw new UserError(`${JSON.stringify(unknown)} is not an HTTP method; write one such as GET`)
    const Limits = quotaOf({ ...item, ...(rate && { rate: parseRate(rate) }) })
    // `/v1` includes `/v1/`, and the agent cannot list the paths of a share that has both.
    const Paths = item.path?.filter((path, _, all) => !all.some(each => `${each}/` === path)) ?? []
    const terms = { Paths, Methods, TTL: item.for && durationText(item.for), Limits }
    return callers.map(({ name, peer }) => ({ caller: `${name}@${nameKey(peer)}`, flags: asFlags({ ...item, rate }), terms }))
  },
)

/** `known` has the certificates of the files that other apps have named. */
function readCaFile(path: string, known: Map<string, string>) {
  // Opening a named pipe would block the agent.
  if (!statSync(path).isFile()) throw new UserError(`${path} must be a regular file`)
  if (!known.has(path)) known.set(path, certificatesOfFile(path, readSmallFile(path)))
  return { path, pems: known.get(path)! }
}

const appItem = (directory: string, caFiles = new Map<string, string>()) =>
  parsedBy(
    mapping({
      name: text,
      app: parsedBy(text, url => parseAppUrl(url, { isLenient: true })),
      'app-ca': parsedBy(text, name => readCaFile(resolve(directory, name), caFiles)).optional(),
      'app-server-name': parsedBy(text, parseServerName).optional(),
      'host-header': text.refine(isHostHeader, 'write HOST or HOST:PORT').optional(),
      'source-address': text.refine(value => value === hostSource || isIP(value) === 4, 'write host, or an IPv4 address').optional(),
      'forward-certs': z.enum(['true', 'false'], 'write true or false').optional(),
      shares: listOf(shareItem),
    }),
    ({ name, app, 'app-ca': ca, 'forward-certs': certs, shares: groups, ...others }): ListedApp => {
      const { 'app-server-name': ServerName, 'host-header': HostHeader, 'source-address': SourceAddress } = others
      const shares = groups.flat()
      demandAppName(name)
      demandDistinct(shares, each => each.caller)
      if (app.protocol === 'tcp' && (HostHeader || shares.some(({ terms }) => terms.Paths.length + terms.Methods.length > 0)))
        throw new UserError(`path, method and host-header need an HTTP app, and ${name} is tcp`)
      if ((ca || ServerName) && app.scheme !== 'https')
        throw new UserError(`${ca ? 'app-ca' : 'app-server-name'} needs an app at an https:// address`)
      const flags = asFlags({ app: app.url, 'app-ca': ca?.path, ...others })
      const ForwardCerts = certs && certs === 'true'
      const certsFlag = certs ? ` --${ForwardCerts ? '' : 'no-'}forward-certs` : ''
      return {
        name,
        flags: flags + certsFlag,
        address: { URL: app.url, CA: ca?.pems ?? '', ServerName, HostHeader, SourceAddress, ForwardCerts },
        shares,
        ...(app.warning && { warning: app.warning }),
      }
    },
  )

const portItem = parsedBy(
  mapping({ service: text.regex(/^[\w.-]+@[\w-]+$/, 'write SERVICE@PEER'), listen: text, 'allow-origin': words.optional() }),
  ({ service: target, listen, 'allow-origin': allowedOrigins = [] }): ListedPort => {
    const { name: service, peer } = callerOf(nameKey(target))
    const port = requestedPort(PortRequest.parse({ service, peer, listen, allowedOrigins }), undefined)
    const at = hostPort(port.localBindAddress!, port.localBindPort!)
    return { Service: service, Peer: peer, Listen: isAutoPort(listen) ? at.replace(/\d+$/, 'auto') : at, AllowedOrigins: allowedOrigins }
  },
)

export const targetOf = ({ Service, Peer }: ListedPort) => `${Service}@${Peer}`

function demandDistinct<Item>(items: Item[], ...namesOf: ((item: Item) => string)[]): Item[] {
  for (const nameOf of namesOf)
    for (const [name, same] of groupBy(items, each => nameKey(nameOf(each))))
      if (same.length > 1) throw new UserError(`${name} is listed twice; keep one`)
  return items
}

export async function readAccessText(path: string): Promise<string> {
  try {
    const stats = await stat(path)
    if (!stats.isFile() || stats.size > maxBytes) throw new UserError(`it must be a regular file of at most ${maxBytes / 1024} KiB`)
    return decodeText(await readFile(path), 'the file')
  } catch (error) {
    throw new UserError(`${path} cannot be read: ${messageOf(error)}`, 1, { cause: error })
  }
}

/** Throws an error that names the line of the first mistake. */
export function parseAccessFile(source: string, path: string): AccessFile {
  const { LineCounter, parseDocument, isMap, isNode } = loadYaml()
  const lineCounter = new LineCounter()
  // Every value is read as text, as that of a flag is, so quotes make no difference.
  const document = parseDocument(source, { schema: 'failsafe', merge: true, uniqueKeys: false, lineCounter, prettyErrors: false })
  const mistake = (offset: number, message: string) => new UserError(visible(`${path}:${lineCounter.linePos(offset).line}: ${message}`))
  const [error] = document.errors
  if (error) throw mistake(error.pos[0], error.code === 'MULTIPLE_DOCS' ? 'write one document, without this "---"' : error.message)
  const value = valuesOf(document, mistake)
  if (Object.keys(value ?? {}).length === 0) throw new UserError(`${path} is empty. To withdraw all that it has listed, write: apps: []`)
  const parsed = mapping({
    apps: parsedBy(listOf(appItem(dirname(path))), apps => demandDistinct(apps, each => each.name)).default([]),
    imports: parsedBy(listOf(portItem), ports =>
      demandDistinct(ports, targetOf, each => (isAutoPort(each.Listen) ? targetOf(each) : each.Listen)),
    ).default([]),
  }).safeParse(value)
  if (parsed.success) return { apps: parsed.data.apps, ports: parsed.data.imports }

  const { issues } = parsed.error
  const issue = issues.find(each => each.code === 'unrecognized_keys') ?? issues[0]!
  // A missing key has no line, so the nearest node around it is named.
  const node = issue.path.map((_, at) => document.getIn(issue.path.slice(0, at + 1), true)).findLast(isNode) ?? document.contents
  const offsetOf = (each: unknown) => (isNode(each) ? each.range![0] : 0)
  if (issue.code !== 'unrecognized_keys')
    throw mistake(offsetOf(node), `${issue.path.findLast(each => typeof each === 'string') ?? 'the file'}: ${issue.message}`)
  const key = isMap(node) ? node.items.find(each => String(each.key) === issue.keys[0])?.key : undefined
  throw mistake(offsetOf(key ?? node), `unknown key ${JSON.stringify(issue.keys[0])}; ${issue.message}`)
}
