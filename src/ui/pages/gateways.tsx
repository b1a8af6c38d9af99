/** The list of gateways of all kinds, and what one of them serves: listeners with their rules, conditions, and linked services. */
import type { ConditionRow, GatewayView, LinkRow, ListenerView, RuleRow } from '../../wire/views/ui-views.ts'
import { editEntry } from '../forms/entry.tsx'
import { useView } from '../live/views.ts'
import { Icon } from '../parts/icon.tsx'
import { Card, Empty, Page, Show } from '../parts/page.tsx'
import { healthRank, Notice, ServiceLink, Status } from '../parts/status.tsx'
import { Table } from '../parts/table.tsx'
import { href } from '../route.ts'
import { counted, gatewayLabel, number } from '../text.ts'

const upText = ({ healthy, instances }: { healthy: number; instances: number }) => `${number(healthy)} of ${number(instances)}`

export function GatewaysPage() {
  return (
    <Page
      title="Gateways"
      about="API and ingress gateways lead into the mesh, terminating gateways out of it, and mesh gateways to peers and other partitions."
    >
      <div class="card">
        <Show view={useView('gateways')}>
          {rows => (
            <Table
              name="gateways"
              rows={rows}
              id={row => row.id}
              sortBy="Gateway"
              search={row => `${row.id} ${row.kind} ${row.ports.join(' ')}`}
              empty={
                <Empty title="No gateways">
                  Start one with <code>isthmus gateway --address HOST:PORT</code>
                </Empty>
              }
              columns={[
                {
                  title: 'Gateway',
                  sort: row => row.id,
                  cell: row => (
                    <span class="line">
                      <ServiceLink service={row.id} peer="" />
                      <span class="tag">{gatewayLabel(row.kind)}</span>
                      {row.faults > 0 && <Status of="warning">{counted(row.faults, 'fault')}</Status>}
                    </span>
                  ),
                },
                {
                  title: 'Health',
                  class: 'narrow',
                  sort: row => (row.instances === 0 ? -1 : healthRank[row.status]),
                  cell: row => (row.instances === 0 ? <Status of="none">No instances</Status> : <Status of={row.status} />),
                },
                { title: 'Instances up', class: 'narrow wide-only', sort: row => row.healthy, cell: upText },
                { title: 'Listeners', class: 'narrow wide-only', cell: row => row.ports.join(', ') },
                { title: 'Services', class: 'number wide-only', cell: row => (row.kind === 'mesh-gateway' ? '' : number(row.services)) },
              ]}
            />
          )}
        </Show>
      </div>
    </Page>
  )
}

export function Gateway({ name, kind, hasEntry, hidesRoutes, listeners, conditions, links }: GatewayView & { name: string }) {
  if (!hasEntry) {
    return (
      <div class="card">
        <Empty title="This gateway serves nothing">
          It has no config entry of the kind <code>{kind}</code>.
        </Empty>
      </div>
    )
  }
  if (kind === 'terminating-gateway') return <Links links={links} />
  return (
    <>
      {hidesRoutes && (
        <Notice tone="info">
          Its routes are not shown: they need the permission <code>mesh:read</code>.
        </Notice>
      )}
      {conditions.some(each => each.isFault) && <Conditions conditions={conditions} />}
      {listeners.map(listener => (
        <Listener key={listener.port} gateway={name} hidesRoutes={hidesRoutes} {...listener} />
      ))}
      {conditions.length > 0 && !conditions.some(each => each.isFault) && <Conditions conditions={conditions} />}
    </>
  )
}

function Listener({ gateway, hidesRoutes, ...listener }: ListenerView & { gateway: string; hidesRoutes: boolean }) {
  const { port, scheme, certificates, redirectPort, rules, omitted } = listener
  const tls = certificates === null ? 'Without TLS.' : certificates.length > 0 && `Certificates: ${certificates.join(', ')}.`
  const about = (
    <>
      {tls || <span class="tinted bad">It has no certificate, so no client can connect.</span>}
      {scheme !== 'tcp' && rules.length > 1 && ' The first rule of the host that matches applies.'}
      {omitted > 0 && ` ${counted(omitted, 'more rule')} not shown.`}
    </>
  )
  const why = ({ host, example: { method, path } }: RuleRow) => {
    const name = host === '*' ? 'any-host' : host.replace(/:\d+$/, '').replace(/^\*/, 'any').replace(/\*$/, 'consul')
    return href('why', { source: gateway, destination: `${scheme}://${name}:${port}${scheme === 'tcp' ? '' : path}`, method })
  }
  return (
    <Card title={`Port ${port}, ${scheme.toUpperCase()}`} about={about}>
      {rules.length === 0 ? (
        <Empty title={redirectPort > 0 ? `Redirects to HTTPS on port ${redirectPort}` : hidesRoutes ? 'Rules not shown' : 'No rules'} />
      ) : (
        <ul class="rows">
          {rules.map(rule => (
            <li class="edge-rule">
              <div>
                <bdi class="name">{scheme === 'tcp' ? 'Every connection' : rule.host === '*' ? 'Any host' : rule.host}</bdi>
                {scheme !== 'tcp' && <code>{rule.match}</code>}
                {rule.tokens && <span class="hint">Needs {rule.tokens}</span>}
              </div>
              <div>
                {rule.targets.length === 0 && <span class="muted">No service</span>}
                {rule.targets.map(({ percent, rewrite, ...name }) => (
                  <span class="line">
                    <Icon name="arrow" />
                    <ServiceLink {...name} />
                    {percent < 100 && <span class="tag">{Number(percent.toFixed(1))}%</span>}
                    {rewrite && (
                      <span class="hint">
                        rewritten to <code>{rewrite}</code>
                      </span>
                    )}
                  </span>
                ))}
              </div>
              <span class="line">
                <EntryButton entry={rule.entry} />
                <a href={why(rule)} aria-label={`Why: ${rule.host}, ${rule.match}`}>
                  Why
                </a>
              </span>
            </li>
          ))}
        </ul>
      )}
    </Card>
  )
}

/** `entry` is `KIND/NAME`. For an http-route, it may end with the index of a rule, such as `[0]`. */
function EntryButton({ entry, name }: { entry: string; name?: string }) {
  const [kind = ''] = entry.split('/', 1)
  const rest = entry.slice(kind.length + 1)
  const open = () => editEntry(kind, name ?? (kind === 'http-route' ? rest.replace(/\[\d+\]$/, '') : rest))
  return (
    <button type="button" class="link" aria-label={`Edit ${entry}`} onClick={open}>
      <bdi>{entry}</bdi>
    </button>
  )
}

/** Lists the status conditions, with one row for each config entry. */
function Conditions({ conditions }: { conditions: ConditionRow[] }) {
  const entries = grouped(conditions, ({ kind, name }) => `${kind}/${name}`)
  const isSound = (rows: ConditionRow[]) => Number(!rows.some(each => each.isFault))
  return (
    <Card title="Conditions" about="Of the gateway's entry and its routes.">
      <ul class="rows">
        {entries
          .sort(([, a], [, b]) => isSound(a) - isSound(b))
          .map(([entry, rows]) => (
            <li>
              <div>
                <span class="line">
                  <EntryButton entry={entry} name={rows[0]!.name} />
                  {grouped(rows, each => each.type).map(([type, own]) => (
                    <Status of={isSound(own) ? 'ok' : 'failed'}>{conditionTexts[type]![isSound(own)]}</Status>
                  ))}
                </span>
                {rows.map(({ isFault, message }) => isFault && <p class="muted">{message}</p>)}
              </div>
            </li>
          ))}
      </ul>
    </Card>
  )
}

function grouped(rows: ConditionRow[], keyOf: (row: ConditionRow) => string): [string, ConditionRow[]][] {
  return [...new Set(rows.map(keyOf))].map(key => [key, rows.filter(row => keyOf(row) === key)])
}

const conditionTexts: Record<string, [fault: string, sound: string]> = {
  Accepted: ['Not accepted', 'Accepted'],
  Bound: ['Not bound', 'Bound'],
  ResolvedRefs: ['Certificate missing', 'References resolved'],
  Conflicted: ['Conflicted', 'No conflict'],
}

function Links({ links }: { links: LinkRow[] }) {
  return (
    <Card title="Linked services" about="The mesh calls them through this gateway, which applies their intentions.">
      <Table
        name="linked services"
        rows={links}
        id={row => row.service}
        sortBy="Service"
        empty={<Empty title="No linked services" />}
        columns={[
          { title: 'Service', sort: row => row.service, cell: row => <ServiceLink service={row.service} peer="" /> },
          {
            title: 'TLS',
            cell: row =>
              row.hasTls ? <bdi>{row.sni ? `For ${row.sni}` : 'For its registered host'}</bdi> : <span class="muted">None</span>,
          },
          { title: 'Instances up', class: 'narrow', cell: row => <Status of={row.healthy > 0 ? 'up' : 'down'}>{upText(row)}</Status> },
        ]}
      />
    </Card>
  )
}
