/** Accepts an app's TTL check updates on the admin address of its proxy, with the same paths and bodies as the agent API. */
import type { IncomingMessage } from 'node:http'
import { MeshError } from '../lib/errors.ts'
import { readLimited } from '../lib/net/read-limited.ts'
import type { CheckStatus } from '../mesh/catalog/check.ts'

export type TakeReport = (checkId: string, status: CheckStatus, output: string) => void

const verbs: Readonly<Record<string, CheckStatus>> = { pass: 'passing', warn: 'warning', fail: 'critical' }
const statuses = Object.values(verbs)
const maxBytes = 64 * 1024

/** Handles a TTL check update and returns the response. Returns undefined for any other request. */
export async function takeReport(request: IncomingMessage, take: TakeReport): Promise<{ status: number; body: string } | undefined> {
  const url = new URL(request.url ?? '', 'http://localhost')
  const match = /^\/v1\/agent\/check\/(pass|warn|fail|update)\/(.+)$/.exec(url.pathname)
  if (request.method !== 'PUT' || !match) return undefined
  try {
    const checkId = decodeURIComponent(match[2]!)
    const verb = match[1]!
    if (verb === 'update') {
      const { status, output } = await readUpdate(request)
      take(checkId, status, output)
    } else take(checkId, verbs[verb]!, url.searchParams.get('note') ?? '')
    return { status: 200, body: '' }
  } catch (error) {
    if (error instanceof MeshError) return { status: error.code === 'not-found' ? 404 : 400, body: `${error.message}\n` }
    if (error instanceof URIError) return { status: 400, body: 'the id of the check is not encoded correctly\n' }
    throw error
  }
}

async function readUpdate(request: IncomingMessage): Promise<{ status: CheckStatus; output: string }> {
  const tooLarge = () => new MeshError('invalid', `the report is longer than ${maxBytes} bytes`)
  const bytes = await readLimited(request, maxBytes, { tooLarge })
  let body: { Status?: unknown; Output?: unknown } | null
  try {
    body = JSON.parse(bytes.toString('utf8')) as typeof body
  } catch {
    throw new MeshError('invalid', 'the report is not JSON; write {"Status": "passing", "Output": "..."}')
  }
  const status = statuses.find(each => each === body?.Status)
  if (status === undefined)
    throw new MeshError('invalid', `Invalid check status: ${JSON.stringify(body?.Status)}; write ${statuses.join(', ')}`)
  return { status, output: typeof body?.Output === 'string' ? body.Output : '' }
}
