// `share --except`, through the HTTP API.
import t, { type Test } from 'tap'
import { agentWithHttp } from '../../../support/scenes/agent-parts.ts'

async function scene(t: Test) {
  const agent = await agentWithHttp({ grpc: false })
  t.teardown(() => agent.close())
  const call = async (method: string, path: string, body?: object): Promise<any> => {
    const response = await fetch(`${agent.url}/v1/${path}`, { method, ...(body && { body: JSON.stringify(body) }) })
    if (!response.ok) throw new Error(await response.text())
    return response.json()
  }
  const write = (entry: object) => call('PUT', 'config', entry)
  await write({ Kind: 'service-defaults', Name: 'api', Protocol: 'http' })
  return {
    write,
    share: (terms: object, caller = 'web') => call('PUT', 'isthmus/shares', { Services: ['api'], Callers: [`${caller}@east`], ...terms }),
    unshare: (caller: string) => call('DELETE', 'isthmus/shares', { Services: ['api'], Callers: [`${caller}@east`] }),
    row: async (caller = 'web') => (await call('GET', 'isthmus/shares')).find((each: any) => each.Caller === caller),
  }
}

const admin = { Except: ['/admin'] }

t.test('commands add exceptions and keep them, and only a whole list removes one', async t => {
  const { share, row } = await scene(t)
  await share(admin)
  t.match(await row(), { Access: 'all except /admin', Paths: { length: 0 }, Except: ['/admin'] })
  await share({ Methods: ['GET'], Except: ['/debug/'], Limits: { RequestsPerSecond: 5 } })
  await share({ Paths: ['/v1'], Methods: ['GET'], ReplaceRequests: true })
  t.match(await row(), { Access: 'GET /v1, GET /v1/* except /admin, /debug', RequestsPerSecond: 5 })
  await share({ Except: ['/debug'], ReplaceRequests: true })
  t.match(await row(), { Access: 'all except /debug', RequestsPerSecond: 5 }, 'a form states the whole list')
  await share({ Replace: true })
  t.equal((await row()).Access, 'all')
})

t.test('an exception keeps written rules, and the terms of a covering wildcard', async t => {
  const { share, row, write } = await scene(t)
  const Permissions = [{ Action: 'allow', HTTP: { Header: [{ Name: 'x-team', Exact: 'a' }] } }]
  await write({ Kind: 'service-intentions', Name: 'api', Sources: [{ Name: 'job', Peer: 'east', Permissions }] })
  await share(admin, 'job')
  t.equal((await row('job')).Access, '(by header) except /admin')
  const { ExpiresAt } = await share({ Methods: ['GET'], TTL: '1h', Except: ['/debug'] }, '*')
  await share(admin)
  t.match(await row(), { Access: 'GET except /debug, /admin', ExpiresAt })
})

t.test("a wildcard's exception names the callers to which it does not apply", async t => {
  const { share } = await scene(t)
  await share({})
  t.match((await share(admin, '*')).Warnings.join('\n'), 'isthmus share api --with web@east --except /admin')
  t.notMatch((await share(admin)).Warnings.join('\n'), 'exceptions', 'the advised exception ends that')
})

t.test('an exception alone admits no revoked or denied caller', async t => {
  const { share, unshare, row, write } = await scene(t)
  await write({ Kind: 'service-intentions', Name: 'api', Sources: [{ Name: 'job', Peer: 'east', Action: 'deny' }] })
  await t.rejects(share(admin, 'job'), /job@east is denied at api/)
  await share({}, '*')
  await unshare('web')
  await t.rejects(share(admin), /web@east is revoked at api/)
  await share(admin, '*')
  t.match(await row(), { IsRevoked: true }, 'nor does one for the wildcard')
  await share({ ...admin, Replace: true })
  t.match(await row(), { State: 'active', Access: 'all except /admin' }, 'the advised flag works')
})

t.test('an exception needs HTTP, and a path below the root', async t => {
  const { share } = await scene(t)
  await t.rejects(share({ ...admin, Services: ['db'] }), /need an HTTP service/)
  await t.rejects(share({ ...admin, Paths: ['/admin/help'] }), /also denies the path/)
  await t.rejects(share({ Except: ['/'] }), /would leave nothing/)
  for (const path of ['admin', '/admin/*', '']) await t.rejects(share({ Except: [path] }), /must begin with/, path)
})
