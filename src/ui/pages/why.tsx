/** Shows the agent's `why` report for one call: the verdict, a diagram of the path, and every step. The report updates live. */
import { useState } from 'preact/hooks'
import type { WhyReport, WhyStep, WhyStepName } from '../../mesh/explain/why-report.ts'
import { addExport } from '../forms/export.tsx'
import { openShare } from '../forms/share.tsx'
import { editIntention } from '../forms/intention.tsx'
import { useHasPartitions } from '../live/partitions.ts'
import { useView } from '../live/views.ts'
import { Field, ServiceField } from '../parts/fields.tsx'
import { Graph, type Edge, type GraphColumn } from '../parts/graph.tsx'
import { Icon } from '../parts/icon.tsx'
import { Card, Empty, Page, Show } from '../parts/page.tsx'
import { Name, Tags, toneOf } from '../parts/status.tsx'
import { Problems } from '../parts/traffic.tsx'
import { go, type Route } from '../route.ts'
import { date, isEdgeKind, isSame, label, parseName } from '../text.ts'
import { WriteButton } from '../parts/write-button.tsx'

type Question = Record<'source' | 'destination' | 'method' | 'path', string>

const isUrl = (text: string) => /^[a-z]+:\/\//i.test(text)

export function WhyPage({ get }: Route) {
  const question = { source: get('source'), destination: get('destination'), method: get('method'), path: get('path') }
  // Headers may contain secrets, so they are kept out of the URL and the browser's history.
  const [headers, setHeaders] = useState('')
  const hasPartitions = useHasPartitions()
  const ask = (next: Question, lines: string) => {
    setHeaders(lines)
    go('why', next)
  }
  return (
    <Page title="Why" about="What happens to a call, step by step, decided by the same code as in the proxies.">
      <QuestionForm key={JSON.stringify(question)} question={question} headers={headers} ask={ask} />
      {question.source && question.destination ? (
        <>
          <PresentProblems question={question} headers={headers} />
          <Answer question={question} headers={headers} />
        </>
      ) : (
        <Empty title="Name a caller and a service">
          Either may belong to a peer: <code>web@east</code>, <code>api@west</code>. For an API or ingress gateway, a URL may stand for the
          service.
          {hasPartitions && (
            <>
              {' '}
              One of another partition is written as <code>team-a/default/api</code>.
            </>
          )}
        </Empty>
      )}
    </Page>
  )
}

/**
 * Shows the live problems on the call's path. The verdict uses only the configuration, so it misses a broken network or an expired
 * certificate.
 */
function PresentProblems({ question, headers }: { question: Question; headers: string }) {
  const report = useReport(question, headers).value
  // The report has the service behind a mesh name.
  const { source, destination } = report && !report.origin ? report : question
  const isRequest = isUrl(destination)
  const ends = (isRequest ? [source] : [source, destination]).map(parseName)
  const local = ends.flatMap(({ service, peer, partition }) => (peer === '' && !partition ? [service] : []))
  const steps = report?.steps ?? []
  const passesGateway = steps.some(each => each.isLocalGateway)
  const services = useView('services').value ?? []
  const gateways = services.flatMap(each => (passesGateway && each.kind === 'mesh-gateway' && each.peer === '' ? [each.service] : []))
  const name = [...local, ...gateways]
  const problems = (useView('traffic', { name }).value?.Problems ?? []).filter(({ Kind, Service, Peer, Source, Destination }) => {
    if (Destination) return isSame(Source, source) && (isRequest || isSame(Destination, destination))
    // Leave out a mesh gateway's upstream problems, because they may concern any call through the gateway.
    if (gateways.includes(Service)) return !Kind.startsWith('upstream-')
    if (Kind === 'gateway-down' && Service === '' && Peer === '') return passesGateway
    return Service ? local.some(each => isSame(each, Service)) : Peer !== '' && ends.some(({ peer }) => isSame(peer, Peer))
  })
  return problems.length === 0 ? null : (
    <Card title="Current problems on this path">
      <Problems problems={problems} />
    </Card>
  )
}

function QuestionForm({
  question,
  headers,
  ask,
}: {
  question: Question
  headers: string
  ask: (question: Question, headers: string) => void
}) {
  const [draft, setDraft] = useState(question)
  const [lines, setLines] = useState(headers)
  const isEdge = useView('services').value?.some(each => isEdgeKind(each.kind) && isSame(each.service, draft.source))
  const bind = (name: keyof Question) => ({ value: draft[name], onChange: (text: string) => setDraft({ ...draft, [name]: text }) })
  return (
    <form
      class="card question"
      onSubmit={event => {
        event.preventDefault()
        ask({ ...draft, method: draft.method.toUpperCase() }, lines)
      }}
    >
      <div class="fields">
        <ServiceField label="Caller" required withEdges {...bind('source')} />
        {isEdge ? (
          <Field label="URL or called service" placeholder="https://host/path" required trims {...bind('destination')} />
        ) : (
          <ServiceField label="Called service" required {...bind('destination')} />
        )}
        <Field label="Method" placeholder="GET" {...bind('method')} />
        {!isUrl(draft.destination) && <Field label="Path" placeholder="/" {...bind('path')} />}
        <button type="submit" class="primary">
          Explain
        </button>
      </div>
      <details open={headers !== ''}>
        <summary>Request headers</summary>
        <Field label="One per line" rows={2} placeholder="Name: value" value={lines} onChange={setLines} />
      </details>
    </form>
  )
}

const verdicts = {
  allow: 'Allowed',
  deny: 'Denied',
  unreachable: 'Unreachable',
  depends: 'Depends on the split',
}

function headline({ verdict, code, steps }: WhyReport): string {
  if (verdict !== 'unknown') return verdicts[verdict]
  if (code === 'token-needed') return 'The signature decides'
  // Find out from the steps whether a peer or another partition decides. The requested name does not show that, because a redirect, a split
  // or a failover may lead elsewhere.
  const byPartition = new Set(steps.filter(step => step.code === 'exporter-decides').map(step => step.isOfPartition === true))
  if (!byPartition.has(true)) return 'The peer decides'
  return byPartition.has(false) ? 'The peer or the other partition decides' : 'The other partition decides'
}

const stepLabel = (step: WhyStepName) => (step === 'tls' ? 'TLS' : label(step))

function useReport(question: Question, headers: string) {
  const { source, destination, method } = question
  const asked = isUrl(destination) ? { source, method, url: destination } : question
  return useView('why', { ...asked, header: headers.split('\n').map(line => line.trim()) })
}

function Answer({ question, headers }: { question: Question; headers: string }) {
  return (
    <Show view={useReport(question, headers)}>
      {report => (
        <>
          <section class="card" aria-label="Verdict">
            <div class={`verdict ${toneOf(report.verdict)}`}>
              <Icon name={toneOf(report.verdict)} />
              <div>
                <h2 aria-live="polite">{headline(report)}</h2>
                <p>{report.text}</p>
              </div>
              <Remedy {...report} />
            </div>
            <Graph {...pathOf(report)} />
            {report.next && (
              <p class="next">
                <strong>Next</strong> <code>{report.next}</code>
              </p>
            )}
          </section>
          <Card title="Steps">
            <ol class="rows">
              {report.steps.map(step => (
                <Step {...step} />
              ))}
            </ol>
          </Card>
        </>
      )}
    </Show>
  )
}

function Remedy({ code, steps, ...report }: WhyReport) {
  const [source, { service, peer, partition }] = [parseName(report.source), parseName(report.destination)]
  if (steps.some(({ step, state }) => state === 'failed' && stages[step] === 'Gateway')) return null
  if (code === 'not-exported' && (source.peer || source.partition) && peer === '' && !partition)
    return (
      <WriteButton needs="mesh" onClick={() => (source.peer ? openShare(service, source) : addExport({ ...source, service }))}>
        {source.peer ? 'Share' : 'Export'} it
      </WriteButton>
    )
  if (report.verdict === 'unreachable') return null
  // Offer the intentions that deny the call or, if no step fails, those that allow it.
  const failed = steps.filter(each => each.state === 'failed')
  const names = new Set((failed.length > 0 ? failed : steps).flatMap(each => each.intentionsOf ?? []))
  return (
    <>
      {[...names].map(name => (
        <WriteButton needs="intention" onClick={() => editIntention(source, name)}>
          Edit intention{isSame(name, service) ? '' : ` for ${name}`}
        </WriteButton>
      ))}
    </>
  )
}

const stages: Record<WhyStepName, string> = {
  source: 'Caller',
  listener: 'Gateway',
  handshake: 'Gateway',
  rule: 'Gateway',
  token: 'Gateway',
  host: 'Caller',
  upstream: 'Caller',
  chain: 'Routing',
  route: 'Routing',
  split: 'Routing',
  resolver: 'Routing',
  peering: 'Peering',
  import: 'Peering',
  export: 'Peering',
  gateway: 'Connection',
  endpoints: 'Connection',
  protocol: 'Connection',
  tls: 'Connection',
  trust: 'Connection',
  intentions: 'Called service',
}

/** Builds the diagram of the call's path: a column for each stage, with a box for each target of a split. */
function pathOf({ source, destination, origin, steps }: WhyReport): { columns: GraphColumn[]; edges: Edge[] } {
  const targets = [...new Set(steps.flatMap(step => step.target ?? []))]
  const hasPeering = steps.some(({ step }) => step === 'peering')
  // Only some targets of a split may cross a peering. Putting the peering and connection steps in one column keeps their curves apart.
  const stageOf = ({ step, target }: WhyStep) => {
    if (target !== undefined && step !== 'intentions') return 'Connection'
    if (stages[step] === 'Peering' && !hasPeering) return 'Export'
    return origin && stages[step] === 'Caller' ? 'Gateway' : stages[step]
  }
  const last = destination === origin && targets.length === 0 ? [] : ['Called service']
  const titles = [...new Set([origin ? 'Client' : 'Caller', ...steps.map(stageOf).filter(each => each !== 'Called service'), ...last])]
  const edges: Edge[] = []
  let before: { id: string; lane: string | undefined; hasFailed: boolean }[] = []
  const columns = titles.map((title): GraphColumn => {
    const own = steps.filter(step => stageOf(step) === title)
    const isSplit = targets.length > 0 && (own.some(step => step.target !== undefined) || title === 'Called service')
    const boxes = (isSplit ? targets : [undefined]).map(lane => {
      const inBox = own.filter(step => step.target === undefined || step.target === lane)
      const id = `${title} ${lane}`
      const from = before.filter(each => each.lane === undefined || lane === undefined || each.lane === lane)
      for (const each of from) edges.push({ from: each.id, to: id, tone: each.hasFailed ? 'neutral' : 'good', isDashed: each.hasFailed })
      const name =
        lane ?? { Caller: source, Client: origin?.replace(/^\w+:\/\/|:\d+$/g, ''), Gateway: source, 'Called service': destination }[title]
      const fails = inBox.some(step => step.state === 'failed')
      const content = (
        <>
          {name && <Name {...parseName(name)} />}
          {inBox.map(({ step, state }) => (
            <span class="line hint">
              <Mark state={state} />
              {stepLabel(step)}
            </span>
          ))}
        </>
      )
      return { id, lane, class: fails ? 'failed' : '', content, hasFailed: fails || from.some(each => each.hasFailed) }
    })
    before = boxes
    return { title, boxes }
  })
  return { columns, edges }
}

function Mark({ state }: Pick<WhyStep, 'state'>) {
  return (
    <span class={`tinted ${toneOf(state)}`} role="img" aria-label={state}>
      <Icon name={toneOf(state)} />
    </span>
  )
}

function Step({ step, state, text, target, from = [], details = [], endpoints = [], certificates = [], intentions = [] }: WhyStep) {
  const lines = [
    ...details,
    ...endpoints.map(each => `${each.address}:${each.port} is ${each.healthy ? 'healthy' : 'down'}${each.health && `: ${each.health}`}`),
    ...certificates.map(each => `${each.subject}, ${each.expired ? 'expired' : 'valid until'} ${date(each.notAfter)}`),
    ...intentions.flatMap(({ rule, precedence, decides, why, permissions = [] }) => [
      `${rule} (precedence ${precedence}${decides ? ', decides' : ''}) ${why}`,
      ...permissions.map(each => `  permission ${each.permission} (${each.action}${each.decides ? ', decides' : ''}) ${each.why}`),
    ]),
  ]
  const said = (
    <span>
      {target && (
        <>
          <Name {...parseName(target)} />:{' '}
        </>
      )}
      {text}
    </span>
  )
  return (
    <li class="why-step">
      <Mark state={state} />
      <h3>{stepLabel(step)}</h3>
      <div>
        {lines.length + from.length === 0 ? (
          said
        ) : (
          <details open={state === 'failed' || state === 'warning'}>
            <summary>
              {said}
              <span class="hint">Evidence</span>
            </summary>
            {lines.length > 0 && <pre class="muted">{lines.join('\n')}</pre>}
            <Tags tags={from.map(({ entry, index }) => `${entry}, index ${index}`)} />
          </details>
        )}
      </div>
    </li>
  )
}
