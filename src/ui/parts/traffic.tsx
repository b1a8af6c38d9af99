/** Figures and problems of the agent's traffic summary. The agent decides what is a problem. */
import type { ServiceName } from '../../mesh/explain/why-report.ts'
import { avoidanceText } from '../../mesh/failures/avoidance.ts'
import type { Flow, TrafficView } from '../../wire/views/ui-views.ts'
import { editIntention } from '../forms/intention.tsx'
import { href, serviceHref } from '../route.ts'
import { duration, label, parseName, rate } from '../text.ts'
import { Icon } from './icon.tsx'
import { toneOf } from './status.tsx'
import { WriteButton } from './write-button.tsx'

export type ServiceTraffic = TrafficView['Services'][number]
export type Rates = Omit<ServiceTraffic['Upstreams'][number], 'Service' | 'Peer' | 'Partition'>
export type OtherEnd = Pick<ServiceTraffic['Upstreams'][number], 'Service' | 'Peer' | 'Partition'>

export const nameOf = ({ Service, Peer, Partition }: OtherEnd): ServiceName => ({ service: Service, peer: Peer, partition: Partition })

export const hasTraffic = (rates: Rates | undefined): rates is Rates =>
  !!rates && rates.Requests + rates.Connections + rates.FailedConnections > 0
export const callRate = ({ Requests, Connections }: Pick<Rates, 'Requests' | 'Connections'>) =>
  Requests > 0 || Connections === 0 ? rate(Requests) : rate(Connections).replace('/', ' conn/')

/** Shows a rate that should be zero, and highlights it if it is not. */
export function BadRate({ of }: { of: number }) {
  return <span class={of > 0 ? 'tinted bad' : 'muted'}>{rate(of)}</span>
}

export const callsOf = ({ requests, connections, failedConnections }: Flow['rates']) => requests || Math.max(connections, failedConnections)
export const errorsOf = ({ errors, failedConnections }: Flow['rates']) => errors || failedConnections

export function RatesLine({ rates }: { rates: Flow['rates'] }) {
  if (callsOf(rates) === 0) return null
  return (
    <span class="rates">
      <strong>{callRate({ Requests: rates.requests, Connections: rates.connections })}</strong>
      {rates.p50Ms !== null && <span>p50 {duration(rates.p50Ms)}</span>}
      {rates.p99Ms !== null && <span>p99 {duration(rates.p99Ms)}</span>}
      {errorsOf(rates) > 0 && <span class="tinted bad">{rate(errorsOf(rates))} fail</span>}
      {rates.clientErrors > 0 && <span class="tinted warn">{rate(rates.clientErrors)} get 4xx</span>}
    </span>
  )
}

/** Lists the targets that calls have left and the instances that they avoid, once each. */
export function Avoided({ of }: { of: NonNullable<Flow['avoided']> }) {
  const byTarget = new Map(of.map(each => [JSON.stringify([each.target, each.endpoint]), each]))
  return (
    <>
      {[...byTarget.values()].map(({ target, endpoint, cause, nextTrialSeconds }) => (
        <span class="hint tinted warn">
          {endpoint === undefined ? `Left ${target}` : `Ejected ${endpoint || 'an instance'} of ${target}`}:{' '}
          {avoidanceText(cause, nextTrialSeconds)}
        </span>
      ))}
    </>
  )
}

type Problem = TrafficView['Problems'][number]

const shownOfKind = 3

/** Lists problems by kind. After the first few of a kind, the rest are collapsed, so that other kinds stay visible. */
export function Problems({ problems }: { problems: Problem[] }) {
  return (
    <ul class="rows">
      {[...new Set(problems.map(each => each.Kind))].map(kind => {
        const all = problems.filter(each => each.Kind === kind)
        const first = all[0]!
        const more = all.slice(shownOfKind)
        const about = [...new Set(more.map(each => each.Service || each.Peer).filter(Boolean))].join(', ')
        const tone = toneOf(first.Severity)
        return (
          <li key={kind}>
            <span class={`tinted ${tone}`} role="img" aria-label={first.Severity}>
              <Icon name={tone} />
            </span>
            <div>
              <h3>{label(kind)}</h3>
              {all.slice(0, shownOfKind).map(each => (
                <ProblemText {...each} />
              ))}
              {more.length > 0 && (
                <details>
                  <summary>
                    {more.length} more of this kind{about && `: ${about}`}
                  </summary>
                  {more.map(each => (
                    <ProblemText {...each} />
                  ))}
                </details>
              )}
            </div>
          </li>
        )
      })}
    </ul>
  )
}

const heldAdvice = 'If it is the right partner, select "Confirm partner" on its page. Otherwise delete the peering there, or offboard it.'

function ProblemText({ Kind, Text, Advice, Commands, Service, Peer, Source, Destination }: Problem) {
  const link = (text: string, to: string) =>
    !location.hash.startsWith(to) && (
      <a class="button small" href={to}>
        {text}
      </a>
    )
  return (
    <div class="problem">
      <div>
        <p>{Text}</p>
        {!(Source && Commands?.[0]?.[1] === 'why') && <p class="hint">{Kind === 'peer-held' ? heldAdvice : Advice}</p>}
      </div>
      {Source && Kind === 'intention-missing' && (
        <WriteButton needs="intention" class="small" onClick={() => editIntention(parseName(Source), Destination)}>
          Add intention
        </WriteButton>
      )}
      {Source && link('See why', href('why', { source: Source, destination: Destination }))}
      {!Source && Service && link('Open service', serviceHref({ service: Service, peer: '' }))}
      {!Source && Peer && link('Open peer', href('peer', { name: Peer }))}
    </div>
  )
}
