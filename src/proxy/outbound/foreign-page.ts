/** Keeps foreign web pages from imported ports and names, and from each partner the cookies that are not its own (mesh/match/web-access.ts). */
import { RecentMap } from '../../lib/collections/recent-map.ts'
import { shellWord } from '../../lib/text/shell-word.ts'
import { isFormPostPath } from '../../mesh/match/allowed-origin.ts'
import { foreignOrigin, hasAllowedHost, hasLocalCookies, hostOfRequest, isFormPost, isOthersSite } from '../../mesh/match/web-access.ts'
import { type PartnerSites, siteUrl } from '../../mesh/names/partner-sites.ts'
import { parseMeshName } from '../../mesh/plan/mesh-names.ts'
import type { SidecarPlan } from '../../mesh/plan/plan.ts'
import { isVirtualAddress } from '../../mesh/plan/virtual-address.ts'
import type { UpstreamResource } from '../../mesh/snapshot/snapshot.ts'
import type { Refused } from '../http1/request-handler.ts'
import type { Screen } from '../sockets/tunnel.ts'
import type { RequestRecord } from '../telemetry/request-record.ts'

/** A page that has rebound its host name can read a response, so these texts name neither the service nor the partner. */
const refused = (text: string): Refused => ({ ok: false, status: 403, body: `isthmus: ${text}\n`, reason: 'foreign-page' })
const othersSite = refused('this host name belongs to another partner than this port. For the right address, run: isthmus status')
const bareAddress = refused('a browser must use the name of this address. To find it, run: isthmus status')

/** The longest Host line that a browser can send. */
const maxHostLine = 300
const maxKnownNames = 1024

export class PageGuard {
  #plan: SidecarPlan | undefined
  #sites: PartnerSites | undefined
  readonly #currentSites = () => (this.#sites ??= sitesOf(this.#plan))

  update(plan: SidecarPlan): void {
    this.#plan = plan
    this.#sites = undefined
  }

  /** `isByName` is false if the client has connected to the upstream's port. */
  refusal(head: Parameters<typeof foreignOrigin>[0], upstream: UpstreamResource | undefined, isByName: boolean): Refused | undefined {
    const access = (isByName ? upstream?.nameAccess : upstream?.portAccess) ?? upstream?.webAccess
    if (upstream === undefined || (access === undefined && !this.#plan?.self.isManaged)) return undefined
    const called = { peer: upstream.peer, sites: this.#currentSites }
    if (isOthersSite(hostOfRequest(head), called)) return othersSite
    const origin = access && foreignOrigin(head, access, called)
    if (origin === undefined) return upstream.refusesLocalCookies && !isByName && hasLocalCookies(head) ? cookiePage(upstream) : undefined
    if (isVirtualAddress(hostOfRequest(head).split(':')[0]!)) return bareAddress
    const command = `isthmus import SERVICE@PEER${this.#plan?.self.isManaged ? '' : ' --for CALLER'}`
    const refusedUnless = (condition: string, flag: string) =>
      refused(`this address refuses web pages of other sites. ${condition}, run "${command}" with: ${flag}`)
    if (isFormPost(head) && isFormPostPath(head.path) && hasAllowedHost(head, access!, called))
      return refusedUnless("If this is where the app's single sign-on returns", `--allow-form-post ${shellWord(head.path)}`)
    if (origin === '') return refusedUnless('This one hides its origin. If every web page may use the service', "--allow-origin '*'")
    return refusedUnless('If you trust this one', `--allow-origin ${shellWord(origin)}`)
  }

  /**
   * Returns the check of the Host for a connection to a `tcp` port, which a partner could otherwise get by changing its protocol. Browsers
   * send the Host before the cookies, and use a connection for one host only. So no byte has to wait, and the first request decides.
   */
  screenFor(peer: string, record: RequestRecord): Screen | undefined {
    if (!this.#plan?.self.isManaged) return undefined
    let tail: string | undefined
    return bytes => {
      if (tail === undefined && !/^[A-Z]+ \//.test(bytes.toString('latin1', 0, 32))) return 'pass'
      const text = (tail ?? '') + bytes.toString('latin1')
      const found = /\r\n(?:host:[ \t]*(\S*)\r\n|\r\n)/i.exec(text)
      tail = text.slice(-maxHostLine)
      if (!found) return 'undecided'
      if (!isOthersSite(found[1] ?? '', { peer, sites: this.#currentSites })) return 'pass'
      record.cause = { reason: 'foreign-page', detail: 'the Host belongs to another partner' }
      return 'refuse'
    }
  }
}

/**
 * Only a request to a bare loopback name gets this page, so no foreign page can read it. `siteUrl` accepts only names that need no escapes.
 * Returns undefined if the port has no address for browsers.
 */
function cookiePage({ service, peer, protocol, listen }: UpstreamResource): Refused | undefined {
  const url = listen && siteUrl({ service, peer, protocol }, listen)
  if (url === undefined) return undefined
  const body = `<!doctype html>
<title>Open ${url}</title>
<p>isthmus: your browser has sent the cookies of this host's local apps, which ${peer} must not get. Open <a href="${url}/">${url}</a> instead.
<p>If a link of the app has led you here, ask the operator of ${peer} to repeat its <code>isthmus share ${service}</code> with <code>--host-header @mesh</code>.
<p>To use this address anyway, and send those cookies to ${peer}, run: <code>isthmus import ${service}@${peer} --allow-origin http://localhost:${listen!.port}</code>
`
  const text = `the request has the cookies of localhost; open ${url} instead`
  return { ok: false, status: 403, body, text, reason: 'foreign-page', headers: ['content-type', 'text/html', 'cache-control', 'no-store'] }
}

function sitesOf(plan: SidecarPlan | undefined): PartnerSites {
  const [peers, ports] = [new Set<string>(), new Map<number, string[]>()]
  if (!plan?.self.isManaged) return { peers, ports, peerOfName: () => undefined }
  // A peer's entry stays after its last import is withdrawn.
  for (const { name } of plan.self.imports ?? []) peers.add(name)
  for (const { resource } of plan.upstreams.values()) {
    const { peer, listen } = resource
    if (!listen) continue
    peers.add(peer)
    ports.set(listen.port, [...(ports.get(listen.port) ?? []), peer])
  }
  // Parsing a name visits all imported hosts, which is too slow for each request.
  const known = new RecentMap<string>(maxKnownNames)
  const peerOfName = (name: string) => {
    if (!known.has(name)) known.set(name, parseMeshName(name, plan.self)?.peer ?? '')
    return known.get(name) || undefined
  }
  return { peers, ports, peerOfName }
}
