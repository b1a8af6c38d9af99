// The mode `report` over requests to every route: it changes no answer, names each denial of `enforce`, and the rules that it prints allow all of them.
import t from 'tap'
import { agentWithHttp } from '../../../support/scenes/agent-parts.ts'
import { call } from '../../../support/processes.ts'
import { visibleCases, type VisibleCase } from '../../apis/http/visible-cases.ts'
import { visibleScene } from '../../apis/http/visible-scene.ts'

t.setTimeout(600_000)

interface Denial {
  Resource: string
  Access: string
  Name: string
  IsPrefix: boolean
}
interface Report {
  Tokens: { AccessorID: string; Denials: Denial[]; Rules: string }[]
}

const anonymous = '00000000-0000-0000-0000-000000000002'
const secretOfUnknown = '99999999-5555-4444-3333-222222222222'

t.test('a cluster goes from off to enforce with the rules of the report, and no request is denied', async t => {
  const agent = await agentWithHttp({ config: { acl: { default_policy: 'deny' } } })
  t.teardown(() => agent.close())
  const scene = await visibleScene(agent, '')
  let root = ''
  const api = async <T>(method: string, path: string, body?: unknown): Promise<T> => {
    const answer = await call(agent.server.port, path, { method, body, headers: { 'X-Consul-Token': root } })
    if (answer.status !== 200) throw new Error(`${method} ${path}: ${answer.status} ${answer.text}`)
    return answer.json as T
  }
  const mode = (Mode: string) => api('PUT', '/v1/acl/mode', { Mode })
  /** What can be compared of an answer: its status and what it lists. */
  const ask = async (request: VisibleCase, token: string) => {
    await scene.fill()
    const { status, text, json, headers } = await scene.ask(request, token)
    const rows =
      status === 200 && request.rows && json !== undefined
        ? request.rows(json as never).map(([row]) => row.replace(/^[0-9a-f-]{36}$/, 'ID'))
        : []
    return { status, text: status === 403 ? text : '', rows: rows.sort(), filtered: headers['x-consul-results-filtered-by-acls'] }
  }
  const play = async (token: string) => {
    const answers = new Map<string, Awaited<ReturnType<typeof ask>>>()
    for (const each of visibleCases) answers.set(`${each.method ?? 'GET'} ${each.path ?? each.route}`, await ask(each, token))
    return answers
  }

  // The first round makes what the requests register.
  await play('')
  const open = await play('')
  t.notOk([...open.values()].some(each => each.status === 403))
  await mode('report')
  root = (await api<{ SecretID: string }>('PUT', '/v1/acl/bootstrap')).SecretID
  await api('PUT', '/v1/acl/policy', { Name: 'small', Rules: 'service "web" { policy = "read" } node_prefix "" { policy = "read" }' })
  const small = await api<{ SecretID: string; AccessorID: string }>('PUT', '/v1/acl/token', { Policies: [{ Name: 'small' }] })
  for (const [who, token] of Object.entries({ none: '', small: small.SecretID, root, unknown: secretOfUnknown })) {
    t.strictSame(await play(token), open, `report changes nothing for ${who}`)
  }
  const { Tokens } = await api<Report>('GET', '/v1/acl/report')
  const accessors = new Set(Tokens.map(each => each.AccessorID))
  t.same([...accessors].sort(), ['', anonymous, small.AccessorID].sort(), 'the management token lacks nothing')

  await mode('enforce')
  /** A denial as Consul words it, found in the report by its resource and name. */
  const isReported = (accessor: string, text: string) => {
    const found = /lacks permission '(\w+):(\w+)'(?: on (".*?"))?(?:$|\. )/.exec(text)
    const [, resource, access, quoted = '""'] = found ?? []
    const name = JSON.parse(quoted) as string
    const denials = Tokens.filter(each => each.AccessorID === accessor).flatMap(each => each.Denials)
    return denials.some(
      each =>
        each.Resource === resource &&
        each.Access === access &&
        (each.Name === name || (each.IsPrefix && (name.startsWith(each.Name) || /^(?:all|any) /.test(name)))),
    )
  }
  let denied = 0
  for (const [accessor, token] of [
    [anonymous, ''],
    [small.AccessorID, small.SecretID],
  ] as const) {
    for (const [request, answer] of await play(token)) {
      if (answer.status !== 403) continue
      denied += 1
      if (!isReported(accessor, answer.text)) t.fail(`${request}: the report does not name: ${answer.text}`)
    }
  }
  t.ok(denied > 100, `${denied} requests were denied`)
  const unknown = await play(secretOfUnknown)
  t.ok(
    [...unknown.values()].filter(each => each.text === 'ACL not found').length === unknown.size,
    'a token that is not known gets nothing',
  )
  t.strictSame(await play(root), open, 'the management token gets everything')

  for (const [i, { AccessorID, Rules }] of Tokens.entries()) {
    if (AccessorID === '' || Rules === '') continue
    const token = await api<{ Policies?: object[] }>('GET', `/v1/acl/token/${AccessorID}`)
    const Name = `reported-${i}`
    await api('PUT', '/v1/acl/policy', { Name, Rules })
    await api('PUT', `/v1/acl/token/${AccessorID}`, { ...token, Policies: [...(token.Policies ?? []), { Name }] })
  }
  t.strictSame(await play(''), open, 'with the rules of the report nothing is missing without a token')
  t.strictSame(await play(small.SecretID), open, 'nor with the small one')
})
