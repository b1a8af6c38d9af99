/**
 * Checklists of the steps from a new peering to the first call, one for each direction. A step only shows whether a record or a measurement
 * exists. To evaluate an actual call, use `why`.
 */
import type { ComponentChildren } from 'preact'
import type { Peering } from '../../mesh/peering/peering.ts'
import type { Intentions } from '../entries.ts'
import { addShare } from '../forms/share.tsx'
import { useView } from '../live/views.ts'
import { Icon } from '../parts/icon.tsx'
import { Card } from '../parts/page.tsx'
import { hasTraffic, RatesLine } from '../parts/traffic.tsx'
import { href } from '../route.ts'
import { counted, label } from '../text.ts'

function Step({
  title,
  isDone,
  action,
  children,
}: {
  title: string
  isDone: boolean
  action?: ComponentChildren
  children: ComponentChildren
}) {
  return (
    <li>
      <span class={isDone ? 'tinted good' : 'step-number'} role="img" aria-label={isDone ? 'Done' : 'To do'}>
        {isDone && <Icon name="good" />}
      </span>
      <div>
        <h3>{title}</h3>
        <div class="hint">{children}</div>
      </div>
      {!isDone && action}
    </li>
  )
}

const listed = (names: readonly string[]) => names.slice(0, 3).join(', ') + (names.length > 3 ? ` and ${names.length - 3} more` : '')

export function InboundSteps({ name, streamStatus }: Peering) {
  const exported = streamStatus.exportedServices ?? []
  const gateways = useView('health').value?.gateways ?? 0
  const entries: Intentions[] = useView('entries', { kind: 'service-intentions' }).value ?? []
  const allowed = entries.flatMap(entry =>
    (entry.Sources ?? []).filter(each => each.Peer === name && each.Action !== 'deny').map(each => `${each.Name} to ${entry.Name}`),
  )
  const inbound = useView('traffic').value?.Peers.find(each => each.Peer === name)?.Inbound
  const isAnswered =
    !!inbound && inbound.Requests + inbound.Connections - inbound.Errors - inbound.ClientErrors - inbound.FailedConnections > 0.01
  const isShared = exported.length > 0 && allowed.length > 0
  const share = () => addShare(exported.length === 1 ? exported[0]! : '', { service: '', peer: name })
  return (
    <Card title={`Calls from ${name}`}>
      <ol class="rows steps">
        <Step title="Run a mesh gateway" isDone={gateways > 0}>
          {gateways > 0 ? (
            `${counted(gateways, 'gateway')} registered`
          ) : (
            <>
              On a host that {name} reaches: <code>isthmus gateway</code>
            </>
          )}
        </Step>
        <Step
          title="Share a service"
          isDone={isShared}
          action={
            <button type="button" class="small" onClick={share}>
              Share
            </button>
          }
        >
          {isShared ? listed(allowed) : `${name} can call only what you share`}
        </Step>
        <Step title="Watch its calls" isDone={isAnswered}>
          {hasTraffic(inbound) ? <RatesLine rates={inbound} /> : 'No calls in the last seconds'}
        </Step>
      </ol>
    </Card>
  )
}

export function OutboundSteps({ name, state, streamStatus }: Peering) {
  const imported = (streamStatus.importedFreshness ?? []).map(each => each.service)
  const peer = useView('traffic').value?.Peers.find(each => each.Peer === name)
  const isAnswered = !!peer && (peer.Requests > 0 ? peer.Requests - peer.Errors - peer.ClientErrors > 0.01 : peer.Connections > 0)
  const explain = imported.length > 0 && (
    <a class="button small" href={href('why', { destination: `${imported[0]}@${name}` })}>
      Explain
    </a>
  )
  return (
    <Card title={`Calls to ${name}`}>
      <ol class="rows steps">
        <Step title="Connect" isDone={state === 'ACTIVE'}>
          {state === 'PENDING' ? `Waiting for ${name} to enter the token` : label(state)}
        </Step>
        <Step title="Import a service" isDone={imported.length > 0}>
          {listed(imported) || `The operator of ${name} exports it and allows your callers`}
        </Step>
        <Step title="Find its gateways" isDone={!!peer?.GatewaysUp}>
          {peer?.Gateways ? `${peer.GatewaysUp} of ${peer.Gateways} up` : 'They come with the imported services'}
        </Step>
        <Step
          title={isAnswered ? (peer.Requests > 0 ? 'Calls are answered' : 'Connections are opened') : 'Watch the first call'}
          isDone={isAnswered}
          action={explain}
        >
          {hasTraffic(peer) ? (
            <RatesLine rates={peer} />
          ) : (
            <>
              Call an upstream with <code>destination_peer = "{name}"</code>
            </>
          )}
        </Step>
      </ol>
    </Card>
  )
}
