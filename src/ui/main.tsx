/** The entry point of the web UI: the navigation, the connection status, and the page that the URL selects. */
import { render, type ComponentChildren, type FunctionComponent } from 'preact'
import { useErrorBoundary, useLayoutEffect, useRef, useState } from 'preact/hooks'
import { signIn, signInByLink, signOut } from './forms/sign-in.tsx'
import { partition, theme, token, useValue } from './live/state.ts'
import { outage, useView } from './live/views.ts'
import { AccessPage } from './pages/access.tsx'
import { AuditPage } from './pages/audit.tsx'
import { ConfigPage } from './pages/config.tsx'
import { GatewaysPage } from './pages/gateways.tsx'
import { IntentionsPage } from './pages/intentions.tsx'
import { KeyPage, KeysPage } from './pages/keys.tsx'
import { MeshPage } from './pages/mesh.tsx'
import { NodePage, NodesPage } from './pages/nodes.tsx'
import { OverviewPage } from './pages/overview.tsx'
import { PeerPage } from './pages/peer.tsx'
import { PeersPage } from './pages/peers.tsx'
import { ServicePage, ServicesPage } from './pages/services.tsx'
import { SharesPage } from './pages/shares.tsx'
import { WhyPage } from './pages/why.tsx'
import { AccessNotice } from './parts/access-notice.tsx'
import { Overlays } from './parts/dialog.tsx'
import { Icon, type IconName } from './parts/icon.tsx'
import { Page } from './parts/page.tsx'
import { PartitionChooser } from './parts/partition-chooser.tsx'
import { Notice, Status } from './parts/status.tsx'
import { href, route, type Route } from './route.ts'
import { messageOf, showInvisibleCharacters } from './text.ts'

/** The link of a section leads to its first page. */
const sections: { title: string; icon: IconName; pages: Record<string, FunctionComponent<Route>> }[] = [
  { title: 'Overview', icon: 'overview', pages: { '': OverviewPage } },
  { title: 'Partners', icon: 'peers', pages: { peers: PeersPage, peer: PeerPage } },
  { title: 'Shares', icon: 'arrow', pages: { shares: SharesPage } },
  { title: 'Mesh', icon: 'mesh', pages: { mesh: MeshPage } },
  { title: 'Services', icon: 'services', pages: { services: ServicesPage, service: ServicePage } },
  { title: 'Gateways', icon: 'gateways', pages: { gateways: GatewaysPage } },
  { title: 'Nodes', icon: 'nodes', pages: { nodes: NodesPage, node: NodePage } },
  { title: 'Intentions', icon: 'intentions', pages: { intentions: IntentionsPage } },
  { title: 'Why', icon: 'why', pages: { why: WhyPage } },
  { title: 'Config entries', icon: 'config', pages: { config: ConfigPage } },
  { title: 'Key/value', icon: 'folder', pages: { kv: KeysPage, key: KeyPage } },
  { title: 'Access', icon: 'access', pages: { access: AccessPage } },
  { title: 'Audit log', icon: 'audit', pages: { audit: AuditPage } },
]

function App() {
  const current = useValue(route)
  const section = sections.find(each => Object.hasOwn(each.pages, current.page))
  const Content = section?.pages[current.page] ?? MissingPage
  const place = JSON.stringify([current.page, ...['partition', 'name', 'peer', 'prefix'].map(current.get)])
  const main = useRef<HTMLElement>(null)
  const lastPlace = useRef(place)
  useLayoutEffect(() => {
    if (lastPlace.current === place) return
    lastPlace.current = place
    main.current!.focus({ preventScroll: true })
    scrollTo(0, 0)
  }, [place])
  return (
    <>
      <Sidebar current={section?.title} sectionPage={Object.keys(section?.pages ?? {})[0] ?? ''} skip={() => main.current!.focus()} />
      <main ref={main} tabIndex={-1}>
        <Banner />
        <AccessNotice />
        <Boundary key={place}>
          <Content {...current} />
        </Boundary>
      </main>
      <Overlays />
    </>
  )
}

function Sidebar({ current, sectionPage, skip }: { current: string | undefined; sectionPage: string; skip: () => void }) {
  const cluster = useView('cluster').value
  const [secret, colours, failure] = [useValue(token), useValue(theme), useValue(outage)]
  const [isOpen, setOpen] = useState(false)
  useLayoutEffect(() => void (document.documentElement.dataset['theme'] = colours), [colours])
  const name = cluster?.datacenter ?? ''
  return (
    <header class={isOpen ? 'sidebar open' : 'sidebar'}>
      <button type="button" class="skip" onClick={skip}>
        Skip to the content
      </button>
      <div class="brand">
        <span class="mark" style={{ '--hue': String(hueOf(name + (cluster?.partition ?? ''))) }}>
          <Icon name="peers" />
        </span>
        <p>
          <strong>{name || '…'}</strong>
          <span class="hint">isthmus {cluster?.version}</span>
        </p>
        <button type="button" class="menu quiet" aria-label="Menu" aria-expanded={isOpen} onClick={() => setOpen(!isOpen)}>
          <Icon name={isOpen ? 'close' : 'menu'} />
        </button>
      </div>
      <PartitionChooser page={sectionPage} />
      <nav aria-label="Main">
        {sections.map(({ title, icon, pages }) => (
          <a href={href(Object.keys(pages)[0]!)} aria-current={title === current ? 'page' : undefined} onClick={() => setOpen(false)}>
            <Icon name={icon} />
            {title}
          </a>
        ))}
      </nav>
      <div class="sidebar-foot">
        {secret ? (
          <button type="button" onClick={() => void signOut()}>
            Sign out
          </button>
        ) : (
          cluster &&
          cluster.aclMode !== 'off' && (
            <button type="button" onClick={signIn}>
              Sign in
            </button>
          )
        )}
        <Status of={failure ? 'down' : cluster ? 'up' : 'pending'}>{failure ? 'Not live' : cluster ? 'Live' : 'Loading'}</Status>
        <select aria-label="Colours" value={colours} onChange={event => theme.set(event.currentTarget.value)}>
          <option value="">System</option>
          <option value="light">Light</option>
          <option value="dark">Dark</option>
        </select>
      </div>
    </header>
  )
}

/** Derives a colour from the name of a cluster and partition, so that users can tell their browser tabs apart. */
function hueOf(name: string): number {
  return name.split('').reduce((hue, char) => ((hue + char.charCodeAt(0)) * 109) % 360, 200)
}

function Banner() {
  const [failure, secret, cluster] = [useValue(outage), useValue(token), useView('cluster').value]
  const button = (
    <button type="button" class="small" onClick={signIn}>
      Use {secret ? 'another' : 'a'} token
    </button>
  )
  const named = useValue(partition)
  if (named && failure && failure.status >= 400 && failure.status < 500)
    return (
      <Notice tone="bad">
        <strong>Cannot show the partition {named}:</strong> {failure.text} {cluster?.aclMode !== 'off' && button}{' '}
        <a href={href('', { partition: '' })}>Go to your own partition</a>
      </Notice>
    )
  if (failure?.status === 403)
    return (
      <Notice tone="bad">
        <strong>The agent refuses this {secret ? 'token' : 'browser'}:</strong> {failure.text} {button}
      </Notice>
    )
  if (failure) {
    return (
      <div class="outage">
        <Notice tone="bad">
          <strong>Not live since {failure.since.toLocaleTimeString()}.</strong> This page may be outdated, and keeps trying. {failure.text}
          {failure.status === 0 &&
            location.protocol === 'https:' &&
            ' If it runs, reload: the browser may not trust its current certificate.'}
        </Notice>
      </div>
    )
  }
  if (cluster?.readsAll !== false) return null
  return (
    <Notice tone="info">
      {secret ? 'You see only what your token may read.' : 'You are not signed in, and see only what is public.'} {button}
    </Notice>
  )
}

/** An error boundary, which keeps the navigation working if a page throws. */
function Boundary({ children }: { children: ComponentChildren }) {
  const [error] = useErrorBoundary(thrown => reportError(thrown)) as [unknown, unknown]
  return error ? (
    <Page title="This page failed">
      <Notice tone="bad">{messageOf(error)}. Reload the page.</Notice>
    </Page>
  ) : (
    <>{children}</>
  )
}

function MissingPage() {
  return (
    <Page title="No such page">
      <a href={href('')}>Go to the overview</a>
    </Page>
  )
}

showInvisibleCharacters()
render(<App />, document.getElementById('app')!)
void signInByLink()
addEventListener('hashchange', () => void signInByLink())
