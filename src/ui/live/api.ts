/** One-off requests to the agent, as opposed to live views. All writes use the public API. */
import { Refusal } from '../../wire/views/field-names.ts'
import type { AccessReport } from '../../wire/sharing/access-report.ts'
import { viewsPath, type Entry, type ViewName, type Views } from '../../wire/views/ui-views.ts'
import type { Method, RequestPath, RequestOf, ResponseOf } from '../../wire/api/api.ts'
import { applyUpdate, foreignAnswer, scopeHeaders } from './feed.ts'
import { agentUrl, presentScope, State, token } from './state.ts'
import { announce, withQuery, type Parameters } from './views.ts'

const timeoutMs = 60_000

/** The access report of the last write that changed access, such as the proxies that have not confirmed it. */
export const lastAccess = new State<AccessReport | undefined>(undefined)
token.listeners.add(() => lastAccess.set(undefined))

/** The warning in the response to the last write; empty if it had none. */
export const lastNote = new State('')

/** Sends a string body unchanged, and any other body as JSON. Unless the status is 2xx, throws an error with the agent's message. */
export async function api<M extends Method, Path extends RequestPath<M>>(
  method: M,
  path: Path,
  body?: RequestOf<M, Path>,
  scope = presentScope(),
): Promise<ResponseOf<M, Path>> {
  const response = await fetch(agentUrl + path, {
    method,
    headers: scopeHeaders(scope),
    cache: 'no-store',
    signal: AbortSignal.timeout(timeoutMs),
    ...(body !== undefined && { body: typeof body === 'string' ? body : JSON.stringify(body) }),
  }).catch((cause: unknown) => {
    throw new Error(`The agent does not answer.${method === 'GET' ? '' : ' Check whether the change was made before you repeat it.'}`, {
      cause,
    })
  })
  const text = await response.text()
  const foreign = foreignAnswer(response)
  if (foreign) throw new Error(foreign.text)
  if (!response.ok) throw new Refusal(text || `The agent refused the request with status ${response.status}.`, response)
  if (method !== 'GET') {
    announce(true)
    lastNote.set(response.headers.get('X-Isthmus-Note') ?? '')
  }
  const answer = (text === '' ? undefined : JSON.parse(text)) as { Access?: AccessReport } | null | undefined
  const header = response.headers.get('X-Isthmus-Access')
  const report = header ? (JSON.parse(header) as AccessReport) : method !== 'GET' && answer?.Access
  if (report) lastAccess.set(report)
  return answer as ResponseOf<M, Path>
}

/** Makes a write conditional on the record's `ModifyIndex`; 0 requires that the record does not exist. */
export function withCas<Path extends string>(path: Path, modifyIndex: number): Path {
  return withQuery(path, { cas: String(modifyIndex) })
}

export async function readView<Name extends ViewName>(name: Name, parameters: Parameters): Promise<Views[Name]> {
  const key = withQuery(name, parameters)
  const { views } = await api('GET', withQuery(viewsPath, { view: `:${key}` }))
  const { value, error } = applyUpdate(undefined, views[key]!)
  if (error) throw new Error(error.text)
  return value as Views[Name]
}

export async function readEntry<Kind extends Entry>(kind: string, name: string): Promise<Kind | null> {
  return (await readView('entry', { kind, name })) as Kind | null
}

export function conflict(what: string): Error {
  return new Error(`${what} was changed in the meantime, and nothing was saved. Check the change, and try again.`)
}
