/**
 * Intentions judged by us and by a real Envoy with the rules that Consul would give it: 2,000 requests over real TLS, and every difference
 * is one of those listed here. Needs ENVOY_BIN; ISTHMUS_SEED makes other requests.
 */
import t from 'tap'
import { findEnvoy } from '../../bench/machine/programs.ts'
import type { ServiceIntentions } from '../../src/mesh/config/intention-entry.ts'
import { judgePath, withAndWithoutSlash } from '../../src/mesh/match/path.ts'
import { Maker, peers, tlsPeers, xfccNaming, written, type Question } from './judge-cases.ts'
import { EnvoyJudge, filtersOfConsul, Identities, OwnJudge, type Judged } from './judges.ts'

const envoy = findEnvoy()
const skip = envoy === undefined && 'there is no Envoy (ENVOY_BIN): intentions were judged by none'
if (skip) process.stderr.write(`# SKIPPED: ${skip}\n`)
const deep = process.env['ISTHMUS_DEEP'] === '1'
const usualSeed = 6
const seed = Number(process.env['ISTHMUS_SEED'] ?? usualSeed)
const size = { sets: deep ? 400 : 100, cases: deep ? 20_000 : 2000 } as const

/** A request and the decision that isthmus makes. A `looser` one may be allowed where Envoy denies. */
interface Difference {
  name: string
  looser?: boolean
  /** Undefined where it has nothing to do with the question. */
  ask: (question: Question, ours: Judged, envoy: EnvoyJudge) => Promise<number> | Question | undefined
}

/** In this order; each goes on from the question that the one before it made. */
const differences: Difference[] = [
  {
    // Precedence as it is documented, and as Consul's own API answers. Its filters let `* => api` say nothing of
    // a caller that a source for all services names: `web => *` decides there, whatever `* => api` says.
    name: 'the first source by precedence decides',
    looser: true,
    ask: question => (question.set < size.sets ? { ...question, set: question.set + size.sets } : undefined),
  },
  {
    name: 'what two parsers could read differently is refused',
    ask: ({ target }) => (/\\/.test(target) ? Promise.resolve(400) : undefined),
  },
  {
    name: 'malformed escapes, %00 and hidden dot segments are 400',
    ask: ({ target }) => (/%(?![0-9a-f]{2})|%00|%(?:2f|5c)\.\.|\.\.;|\/\.\.%|\.\.\/\//i.test(target) ? Promise.resolve(400) : undefined),
  },
  {
    name: 'a gateway has no rights of its own',
    ask: question => (question.tls.endsWith('ateway') && callerOf(question) === undefined ? Promise.resolve(403) : undefined),
  },
  {
    name: "a peer's caller is judged as itself where it dials the sidecar directly",
    looser: true,
    ask: question => {
      if (!isPeers(question.tls)) return undefined
      const headers = question.headers.filter(([name]) => name !== forwarded)
      return { ...question, tls: 'gateway', headers: [[forwarded, xfccNaming(tlsPeers[question.tls])], ...headers] }
    },
  },
  {
    name: 'peers are denied by default',
    ask: question => (question.default === 'allow' && question.tls === 'gateway' ? { ...question, default: 'deny' } : undefined),
  },
  {
    name: 'what lacks its token is not left to a default that allows',
    ask: (question, { decision }) =>
      question.default === 'allow' && decision?.unproven === true ? { ...question, default: 'deny' } : undefined,
  },
  {
    name: 'the normalised path is judged too',
    ask: (question, _ours, envoy) => strictest(question, envoy, path => judgePath(path)?.normalised),
  },
  {
    name: 'the decoded path may run into a denial',
    ask: (question, ours, envoy) => {
      // That takes a rule which denies it, unless an escaped slash makes an allowing regex miss the decoded path.
      const by = ours.decision?.unproven === true ? 'deny' : /%2f/i.test(question.target) ? question.default : 'allow'
      return strictest({ ...question, default: by }, envoy, path => judgePath(path)?.bare)
    },
  },
  {
    name: 'so may the path in another case, or with a slash more or less',
    async ask(question, ours, envoy) {
      const asked: Question = { ...question, default: ours.decision?.unproven === true ? 'deny' : 'allow' }
      const spellings = (path: string) => withAndWithoutSlash(judgePath(path)?.bare.toLowerCase() ?? path).filter(Boolean)
      for (const i of [0, 1]) {
        const status = await strictest(asked, envoy, path => spellings(path)[i])
        if (status !== 200) return status
      }
      return 200
    },
  },
]

/** Without the sources that those of higher precedence leave nothing to decide. */
function inPrecedence(entries: ServiceIntentions[]): ServiceIntentions[] {
  const [own, all] = entries
  if (all === undefined) return entries
  const covered = new Set(own!.sources.filter(({ name }) => name === '*').map(({ peer = '' }) => peer))
  return [own!, { ...all, sources: all.sources.filter(({ peer = '' }) => !covered.has(peer)) }]
}

const forwarded = 'X-Forwarded-Client-Cert'
const isPeers = (tls: Question['tls']) => tls === 'eastWeb' || tls === 'westWeb'

/** The caller of a peer that our gateway names, or that came itself. */
function callerOf({ tls, headers }: Question): string | undefined {
  if (tls !== 'gateway') return isPeers(tls) ? tlsPeers[tls] : undefined
  const uri = /^[^,]+;URI=([^,]*)/.exec(headers.find(([name]) => name === forwarded)?.[1] ?? '')?.[1]
  return uri !== undefined && Object.values(peers).some(peer => uri.startsWith(`spiffe://${peer.trustDomain}/`)) ? uri : undefined
}

async function strictest(question: Question, envoy: EnvoyJudge, form: (path: string) => string | undefined): Promise<number> {
  const [path, query] = question.target.split('?') as [string, string?]
  const other = form(path)
  if (other === undefined || other === path) return 200
  return envoy.ask({ ...question, target: query === undefined ? other : `${other}?${query}` })
}

/** The names of what makes us differ from Envoy, or why nothing does. */
async function explain(question: Question, ours: Judged, theirs: number, envoy: EnvoyJudge): Promise<string[] | string> {
  const found: string[] = []
  let now = question
  let status = theirs
  for (const { name, looser = false, ask } of differences) {
    const asked = ask(now, ours, envoy)
    if (asked === undefined) continue
    const answer = asked instanceof Promise ? await asked : await envoy.ask((now = asked))
    if (answer === 200 ? status !== 200 && looser : status === 200) {
      found.push(name)
      status = answer
    }
    if ((status === 200) === (ours.status === 200)) return found
  }
  return `Envoy ${theirs}, then ${status} by ${JSON.stringify(found)}; we ${ours.status} ${JSON.stringify(ours.decision)}`
}

t.test('a real Envoy decides as we do, but where the design wants otherwise', { skip }, async t => {
  const identities = await Identities.make()
  const maker = new Maker(seed)
  const made = Array.from({ length: size.sets }, () => maker.entries().map(written))
  const sets = [...made, ...made.map(inPrecedence)]
  const questions = Array.from({ length: size.cases }, (_, i) => maker.question(i % size.sets))
  const own = new OwnJudge(identities, sets)
  const envoyJudge = await EnvoyJudge.start(envoy!, identities, filtersOfConsul(identities, sets))
  t.teardown(() => envoyJudge.stop())
  const seen = new Map<string, number>()
  const count = (name: string) => seen.set(name, (seen.get(name) ?? 0) + 1)
  await Promise.all(
    questions.map(async question => {
      const ours = own.ask(question)
      const theirs = await envoyJudge.ask(question)
      if ((ours.status === 200) === (theirs === 200)) {
        count(ours.status === 200 ? 'both allow' : 'both deny')
        return
      }
      const names = await explain(question, ours, theirs, envoyJudge)
      if (typeof names === 'string') t.fail(names, { question, sources: sets[question.set] })
      else for (const name of names) count(name)
    }),
  )
  t.comment(`ISTHMUS_SEED=${seed}: ${JSON.stringify(Object.fromEntries(seen), null, 1)}`)
  for (const name of ['both allow', 'both deny']) t.ok((seen.get(name) ?? 0) > size.cases / 10, `${name} in more than a tenth of the cases`)
  // Another seed need not meet them all.
  if (seed === usualSeed) for (const { name } of differences) t.ok((seen.get(name) ?? 0) > 0, `seen: ${name}`)
})
