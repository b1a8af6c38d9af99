// The first run for many files, against a server: new shares on equal terms are opened and recorded together.
import { writeFileSync } from 'node:fs'
import { basename, join } from 'node:path'
import t, { type Test } from 'tap'
import { startAgent } from '../../../../src/agent/agent.ts'
import { applyFiles } from '../../../../src/agent/operations/apply/apply-files.ts'
import type { OwnApi } from '../../../../src/agent/operations/apply/own-api.ts'
import { readListing } from '../../../../src/agent/operations/apply/read-files.ts'
import { MeshError } from '../../../../src/lib/errors.ts'
import { silentLogger } from '../../../../src/lib/log.ts'
import { shareBatchPath } from '../../../../src/wire/sharing/apply.ts'
import { sharesPath } from '../../../../src/wire/sharing/shares.ts'
import { type AuditRecord, auditPath, changeLines, claimHeaders } from '../../../../src/wire/views/audit.ts'
import { call } from '../../../support/processes.ts'

/** Each share is `SERVICE CALLER`, and has a file of that name. */
async function scene(t: Test, shares: string[]) {
  const settings = { bind_addr: '127.0.0.1', ports: { http: 0, dns: -1, grpc: -1, grpc_tls: 0 } }
  const agent = await startAgent({ dev: true, settings }, { logger: silentLogger() })
  t.teardown(() => agent.close())
  const port = Number(new URL(agent.httpUrl).port)
  for (const PeerName of ['east', 'west']) await call(port, '/v1/peering/token', { method: 'POST', body: { PeerName } })
  const directory = t.testdir()
  for (const share of shares) {
    const [name, caller] = share.split(' ')
    writeFileSync(join(directory, `${share}.yaml`), `apps: [{ name: ${name}, shares: [{ with: ${caller} }] }]`)
  }
  const requests: string[] = []
  const api: OwnApi = async (method, path, body, claims) => {
    requests.push(`${method} ${path}`)
    const response = await fetch(agent.httpUrl + path, { method, body: JSON.stringify(body), headers: claimHeaders(claims) })
    const [status, text] = [response.status, await response.text()]
    if (status !== 200) throw new MeshError(status === 409 ? 'conflict' : 'bad-request', text)
    return JSON.parse(text)
  }
  const apply = async (through = api) =>
    applyFiles(through, await readListing(directory), { node: 'host', signal: AbortSignal.timeout(60_000) })
  const open = async () =>
    (await api('GET', sharesPath)).flatMap(row => (row.State === 'active' ? `${row.Service} ${row.Caller}@${row.Peer}` : [])).sort()
  const audit = async () => (await call(port, auditPath)).json as AuditRecord[]
  return { api, requests, apply, open, audit }
}

const shares = ['api job@east', 'api web@east', 'api web@west', 'db web@east', 'queue web@east']

t.test('the shares of one service, and those of one caller, take one request each', async t => {
  const { requests, apply, open } = await scene(t, shares)
  t.strictSame((await apply()).Failures, [])
  t.strictSame(await open(), shares, 'only the listed shares are open')
  t.equal(requests.filter(each => each === `PUT ${shareBatchPath}`).length, 2)
  t.notOk(requests.includes(`PUT ${sharesPath}`), 'no share is opened by itself')
  t.strictSame((await apply()).Diff, [], 'the next run has nothing to do')
})

t.test('each share of a batch is audited with its own file', async t => {
  const { apply, audit } = await scene(t, shares)
  await apply()
  const additions = (await audit()).flatMap(({ Actor, Kind, Name, ...values }) =>
    changeLines(values)
      .filter(line => /^. (?:Sources|Services):/.test(line))
      .map(line => {
        const item = JSON.parse(line.slice(line.indexOf('{')))
        const what =
          Kind === 'exported-services'
            ? `${item.Name} to ${item.Consumers.map((each: any) => each.Peer)}`
            : `${Name} ${item.Name}@${item.Peer}`
        return `${basename(Actor.ClaimedFile!, '.yaml')}: ${line[0]} ${what}`
      }),
  )
  const exports = [
    'api job@east: + api to east',
    'api web@west: + api to west',
    'db web@east: + db to east',
    'queue web@east: + queue to east',
  ]
  t.strictSame(additions.sort(), [...shares.map(each => `${each}: + ${each}`), ...exports].sort())
})

t.test('a share that is revoked after the plan was made stays closed, and holds up no other', async t => {
  const { api, apply, open } = await scene(t, shares)
  const revoked = { Services: ['api'], Callers: ['web@west'] }
  let hasRevoked = false
  const { Failures } = await apply(async (...request) => {
    if (request[1] === shareBatchPath && !hasRevoked)
      for (const method of ['PUT', 'DELETE'] as const) await api(method, sharesPath, revoked)
    hasRevoked ||= request[1] === shareBatchPath
    return api(...request)
  })
  t.strictSame(
    await open(),
    shares.filter(each => each !== 'api web@west'),
  )
  t.match(Failures, [/^The share of api with web@west is not applied: .* was revoked/])
  t.equal(Failures.length, 1, 'no other share fails')
})

t.test('a batch whose response is lost stays recorded, so that its shares can be withdrawn', async t => {
  const { api, apply } = await scene(t, shares.slice(0, 3))
  const run = apply(async (...request) => {
    const response = await api(...request)
    if (request[1] === shareBatchPath) throw new MeshError('unavailable', 'the connection was reset')
    return response
  })
  await t.rejects(run, { code: 'conflict' }, 'the run stops')
  const [entry] = await api('GET', '/v1/internal/isthmus/applied')
  t.strictSame(Object.keys(entry!.applied.shares), shares.slice(0, 3))
})
