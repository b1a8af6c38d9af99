/**
 * Reports why guests (partners that call with client certificates) cannot call now, or soon will be unable to. A guest has no peering
 * stream and no agent, so nothing else would notice the failure.
 */
import { X509Certificate } from 'node:crypto'
import { type AdviceText, advised, isthmus } from '../../../lib/text/advice.ts'
import type { Authorizer } from '../../../mesh/acl/authorizer.ts'
import { isHttpLike } from '../../../mesh/config/protocol.ts'
import { guestHostProblem } from '../../../mesh/names/guest-names.ts'
import { shortTime } from '../../../mesh/diagnostics/traffic-summary.ts'
import { sourceMeta } from '../../../mesh/sharing/claims.ts'
import { grantsAccess } from '../../../mesh/sharing/shares.ts'
import { guestSettingsKey, proxyKey, type GuestsReport } from '../../../wire/proxies/traffic-report.ts'
import type { Tables } from '../../state/catalog/tables/tables.ts'
import { describeCertificate } from '../../mesh/peering/guest-certificates.ts'
import { guestsOf, guestsTrustingRoots, namedGuests, type GuestPeering } from '../../state/catalog/guest-list.ts'
import { nodesOf, type Found } from './problems.ts'
import type { TrafficScene } from '../../mesh/traffic/traffic-rows.ts'
import { guestNamesOf } from '../../state/catalog/guest-urls.ts'
import { isExportedToPeer } from '../../../mesh/routing/exported.ts'
import { streamCapabilities } from '../../../wire/snapshots/proxy-capabilities.ts'

const warnsMs = 30 * 86_400_000
const maxRefusals = 64

/** `namesServer` returns true if a certificate for the given name could impersonate a server. */
export function* guestProblems(scene: TrafficScene, by: Authorizer, namesServer: (name: string) => boolean): Generator<Found> {
  const { tables, nowMs } = scene
  const guests = new Map(by.allows('peering', 'read') ? guestsOf(tables).map(each => [each.name, each]) : [])
  const isConfigured = by.allows('peering', 'read') && tables.configEntry('mesh', 'mesh').value?.guests?.certificate
  if (guests.size === 0 && !isConfigured) return
  for (const each of guests.values()) yield* ofCredentials(each, nowMs)
  yield* ofRoots(tables, nowMs)
  const gateways = gatewaysOf(scene).filter(each => isReadable(each, by))
  yield* ofRefusals(gateways, guests)
  yield* ofPresented(gateways, guests.size > 0 ? namedGuests([...guests.keys()]) : 'guests', nowMs)
  if (!by.allows('mesh', 'read')) return
  const exports = (tables.configEntry('exported-services', tables.partitionName).value?.services ?? []).flatMap(({ name, consumers }) =>
    consumers.flatMap(({ peer = '' }) => (guests.has(peer) ? { service: name, peer } : [])),
  )
  if (exports.length > 0) yield* ofEntrance(tables, gateways, namedGuests(exports.map(each => each.peer)), namesServer)
  for (const { service, peer } of exports)
    if (service !== '*' && by.allows('service', 'read', service)) yield* ofExport(service, peer, tables)
  yield* ofUnknownCallers(tables, by, guests)
  for (const peer of new Set(exports.map(each => each.peer))) yield* ofUnusableCallers(guests.get(peer)!, nowMs)
}

function changeCommand({ name, meta }: GuestPeering, ...flags: string[]): AdviceText {
  return meta?.[sourceMeta] ? `edit the Guest resource ${name}` : isthmus`guest update ${name} ${flags}`
}

function expiry(subject: string, leftMs: number): Pick<Found, 'kind' | 'text'> {
  return leftMs > 0
    ? { kind: 'certificate-expiring', text: `${subject} expires in ${shortTime(leftMs)}.` }
    : { kind: 'certificate-expired', text: `${subject} expired ${shortTime(-leftMs)} ago.` }
}

function* ofCredentials(peering: GuestPeering, nowMs: number): Generator<Found> {
  const { name: peer, guest } = peering
  const leftMs = (pem: string) => Date.parse(describeCertificate(pem).NotAfter) - nowMs
  const credentials = [
    ...guest.cas.map(pem => ({
      pem,
      what: 'A CA',
      flag: ['--ca', '@FILE'],
      users: guest.callers.filter(each => each.subjectAltNames.length > 0),
    })),
    ...guest.callers.flatMap(each =>
      each.certificates.map(pem => ({
        pem,
        what: `A certificate of ${each.name}`,
        flag: ['--caller', `${each.name}=@FILE`],
        users: [each],
      })),
    ),
  ]
  for (const { pem, what, flag, users } of credentials.filter(each => leftMs(each.pem) < warnsMs)) {
    const { Fingerprint } = describeCertificate(pem)
    const lastMs = users.map(each => Math.max(...[...each.certificates, ...(each.subjectAltNames.length > 0 ? guest.cas : [])].map(leftMs)))
    const remove = ['--remove', Fingerprint]
    const advice = lastMs.every(each => each > Math.max(0, leftMs(pem)))
      ? advised`Once the partner no longer uses it, remove it: ${changeCommand(peering, ...remove)}`
      : advised`Ask the partner for a new one, and add it: ${changeCommand(peering, ...flag, ...(leftMs(pem) > 0 ? [] : remove))}`
    const severity = lastMs.some(each => each <= 0) ? 'critical' : 'warning'
    yield { ...expiry(`${what} of the guest ${peer} (SHA-256 ${Fingerprint.slice(0, 11)})`, leftMs(pem)), severity, peer, advice }
  }
}

/**
 * Warns that guests need the new CA root. The server cannot tell which root a guest trusts, so the operator cannot clear this warning. It
 * is therefore given only while a root is staged, and in the last days of the former root's cross-certificate, which lasts for over a year.
 */
function* ofRoots(tables: Tables, nowMs: number): Generator<Found> {
  const names = guestsTrustingRoots(tables)
  const { roots } = tables.caRoots().value
  const crossCertificates = roots.find(root => root.active)?.intermediateCerts ?? []
  const endsMs = crossCertificates
    .map(pem => Date.parse(new X509Certificate(pem).validTo))
    .filter(each => each > nowMs && each - nowMs < warnsMs)
  const isStaged = roots.some(root => root.isStaged)
  if (names.length === 0 || (endsMs.length === 0 && !isStaged)) return
  const when = isStaged ? 'when the staged root becomes active' : `on ${new Date(Math.min(...endsMs)).toISOString().slice(0, 10)}`
  yield {
    kind: 'certificate-expiring',
    text: `A former root of the CA stops working ${when}, and ${namedGuests(names)} may trust only that one.`,
    advice: advised`Send each guest the new root, unless you have: ${isthmus`guest instructions ${names[0]!}`}`,
  }
}

interface Gateway {
  /** Identifies the gateway in traffic reports and confirmations (`proxyKey`). */
  key: string
  node: string
  service: string
  isEnvoy: boolean
  /** One report from each worker process. */
  reports: GuestsReport[]
}

function gatewaysOf({ tables, heard }: TrafficScene): Gateway[] {
  const capabilities = streamCapabilities(heard)
  return tables.gateways().value.map(({ node: { node }, service: { id, service } }) => {
    const key = proxyKey(node, id)
    // A process that has switched servers has a report on both. Sort the newest last, so that it wins.
    const all = heard.flatMap(each => each.reports.filter(({ proxy }) => proxy === key)).sort((a, b) => b.ageMs - a.ageMs)
    const reports = [...new Map(all.map(({ report }) => [report.process, report.guests])).values()]
    const streams = capabilities.get(key) ?? []
    const isEnvoy = streams.some(each => each.has('envoy'))
    return { key, node, service, isEnvoy, reports: reports.filter(each => each !== undefined) }
  })
}

function isReadable({ node, service }: Gateway, by: Authorizer): boolean {
  return by.allows('service', 'read', service) && by.allows('node', 'read', node)
}

function* ofEntrance(tables: Tables, gateways: Gateway[], who: string, namesServer: (name: string) => boolean): Generator<Found> {
  const { domain, certificate } = tables.configEntry('mesh', 'mesh').value?.guests ?? {}
  const unserved = (cause: string, advice: AdviceText) =>
    ({ kind: 'guest-unserved', severity: 'critical', text: `Calls of ${who} fail: ${cause}.`, advice }) as const
  const setDomain = isthmus`guest configure --domain DOMAIN`
  if (!domain) yield unserved('guests have no domain', advised`Set it: ${setDomain}`)
  else if (!certificate && namesServer(`*.${domain}`))
    yield unserved(
      `the CA issues no certificate for *.${domain}, because it would match a server`,
      advised`Choose another domain: ${setDomain}`,
    )
  if (tables.gateways().value.length === 0)
    yield {
      ...unserved('no mesh gateway is registered', advised`Start one: ${isthmus`gateway --address HOST:PORT`}`),
      kind: 'gateway-down',
    }
  const severity = gateways.every(each => each.isEnvoy) ? 'critical' : 'warning'
  const envoys = gateways.filter(each => each.isEnvoy)
  const advice = advised`Replace it with: ${isthmus`gateway --address HOST:PORT`}`
  if (envoys.length > 0)
    yield { ...unserved(`the mesh gateway on ${nodesOf(envoys)} is an Envoy, which serves no guests`, advice), severity }
}

/** Reports problems with the certificate file that gateways present to guests. Gateways with the same fault are listed in one problem. */
function* ofPresented(gateways: Gateway[], who: string, nowMs: number): Generator<Found> {
  const files = gateways.flatMap(({ node, reports }) => reports.flatMap(({ certificate }) => (certificate ? { node, ...certificate } : [])))
  const advice = advised`Replace the files there, or name others: ${isthmus`guest configure --cert-file PATH --key-file PATH`}`
  for (const file of new Map(files.map(each => [`${each.problem} ${each.notAfterMs}`, each])).values()) {
    const { problem, notAfterMs, isUsable } = file
    const nodes = nodesOf(files.filter(each => each.problem === problem && each.notAfterMs === notAfterMs))
    const subject = `The certificate that the mesh gateway on ${nodes} presents to ${who}`
    if (problem)
      yield {
        kind: 'guest-certificate',
        severity: isUsable ? 'warning' : 'critical',
        text: `${subject} ${problem}.${isUsable ? ' The previous one stays in use until that gateway restarts.' : ''}`,
        advice,
      }
    const leftMs = (notAfterMs ?? Infinity) - nowMs
    if (leftMs < warnsMs) yield { ...expiry(subject, leftMs), severity: leftMs > 0 ? 'warning' : 'critical', advice }
  }
}

/**
 * Returns the gateways that have not reported on the configured certificate files yet, and the problems that the others have with them.
 * A gateway that `by` may not read is included without the name of its node, so that a restricted token does not hide a failure.
 */
export function certificateFileReports(
  scene: TrafficScene,
  by: Authorizer,
): { unreported: Pick<Gateway, 'key' | 'node'>[]; problems: Found[] } {
  const { domain, certificate } = scene.tables.configEntry('mesh', 'mesh').value?.guests ?? {}
  const files = certificate && scene.tables.configEntry('file-system-certificate', certificate).value
  if (!domain || !files) return { unreported: [], problems: [] }
  const settings = guestSettingsKey(domain, files.certificate, files.privateKey)
  const gateways = gatewaysOf(scene)
    .filter(each => !each.isEnvoy)
    .map(each => (isReadable(each, by) ? each : { ...each, node: 'a node that this token cannot read' }))
  const hasReported = ({ reports }: Gateway) => reports.length > 0 && reports.every(each => each.certificate?.settings === settings)
  const problems = [...ofPresented(gateways.filter(hasReported), 'guests', scene.nowMs)]
  return {
    unreported: gateways.filter(each => !hasReported(each)),
    problems: problems.filter(each => each.kind !== 'certificate-expiring'),
  }
}

function* ofExport(service: string, peer: string, tables: Tables): Generator<Found> {
  const unshare = isthmus`unshare ${service} --peer ${peer}`
  const isExported = (name: string) => isExportedToPeer(tables.exportsFor(peer).value, name, peer)
  const hostProblem = guestNamesOf(service, peer, tables).some(isExported) ? undefined : guestHostProblem(service, peer)
  if (hostProblem === undefined && isHttpLike(tables.protocol(service).value)) return
  yield {
    kind: 'guest-unserved',
    severity: 'critical',
    peer,
    text: `The guest ${peer} cannot call ${service}: ${hostProblem ?? 'it is a tcp service'}.`,
    advice: advised`${hostProblem ? 'Share it under another name, with a service-resolver' : 'If it speaks HTTP or gRPC, set its protocol'}. To end the share: ${unshare}`,
  }
}

function* ofUnusableCallers(peering: GuestPeering, nowMs: number): Generator<Found> {
  const { name: peer, guest } = peering
  const unserved = (text: string, advice: AdviceText): Found => ({ kind: 'guest-unserved', severity: 'critical', peer, text, advice })
  if (guest.callers.length === 0)
    yield unserved(`The guest ${peer} has no callers.`, advised`Add one: ${changeCommand(peering, '--caller', 'NAME=@FILE')}`)
  for (const { name, certificates, subjectAltNames } of guest.callers) {
    const all = [...certificates, ...(subjectAltNames.length > 0 ? guest.cas : [])].map(pem => describeCertificate(pem))
    const from = all.flatMap(each => (Date.parse(each.NotAfter) > nowMs ? each.NotBefore : [])).sort()[0]
    if (from !== undefined && Date.parse(from) > nowMs)
      yield unserved(
        `The certificate of ${name}@${peer} is valid only from ${from}.`,
        'Wait until then, or have the partner set its clock and make a new one.',
      )
  }
}

function* ofUnknownCallers(tables: Tables, by: Authorizer, guests: ReadonlyMap<string, GuestPeering>): Generator<Found> {
  for (const { name: service, sources } of tables.configEntries('service-intentions').value)
    for (const source of sources) {
      const { name, peer = '' } = source
      const peering = guests.get(peer)
      if (!peering || name === '*' || peering.guest.callers.some(each => each.name === name)) continue
      if (!grantsAccess(source) || !by.allows('intention', 'read', service)) continue
      yield {
        kind: 'guest-unserved',
        peer,
        text: `${service} is shared with ${name}@${peer}, but the guest ${peer} has no caller ${name}.`,
        advice: advised`Add it (${changeCommand(peering, '--caller', `${name}=@FILE`)}), or end the share: ${isthmus`unshare ${service} --with ${name}@${peer}`}`,
      }
    }
}

function* ofRefusals(gateways: Gateway[], guests: ReadonlyMap<string, GuestPeering>): Generator<Found> {
  const sums = new Map<string, GuestsReport['refusals'][number]>()
  for (const each of gateways.flatMap(({ reports }) => reports.flatMap(report => report.refusals))) {
    const key = `${each.guest} ${each.cause} ${each.isRegistered === true}`
    const { count = 0, ageMs = Infinity } = sums.get(key) ?? {}
    if (each.guest === '' || guests.has(each.guest))
      sums.set(key, { ...each, count: count + each.count, ageMs: Math.min(ageMs, each.ageMs) })
  }
  for (const { guest, cause, count, ageMs, isRegistered } of [...sums.values()].sort((a, b) => b.count - a.count).slice(0, maxRefusals))
    yield {
      kind: isRegistered ? 'guest-failing' : 'guest-refused',
      peer: guest,
      text: `Clients of ${guest ? `the guest ${guest}` : 'unknown guests'} were refused ${count === 1 ? 'once' : `${count} times`}, last ${shortTime(Math.max(1000, ageMs))} ago: ${cause}.`,
      advice: isRegistered
        ? 'They have the key of a registered caller: ask the partner to use a valid certificate.'
        : advised`Anyone can cause this. If a partner complains, compare its URL and certificate with: ${isthmus`guest ${guest ? ['read', guest] : 'list'}`}`,
    }
}
