// Commands that take several files judge all of them before they change anything.
import { join } from 'node:path'
import t from 'tap'
import { agentWithHttp } from '../support/scenes/agent-parts.ts'
import { against } from './harness.ts'

const running = await agentWithHttp()
t.teardown(() => running.close())
const run = against(running.url)
const { parts } = running

void t.test('services register: if one file is wrong it is named, and nothing is registered', async t => {
  const dir = t.testdir({
    'good.json': '{"service": {"name": "good", "port": 1}}',
    'key.json': '{"service": {"name": "bad", "prot": 1}}',
    'check.hcl': 'service {\n  name = "bad"\n  check {\n    tcp = "127.0.0.1:1"\n  }\n}\n',
  })
  const file = (name: string) => join(dir, name)
  for (const [name, problem] of [
    ['key.json', 'prot: unknown key "prot"'],
    ['check.hcl', 'Invalid check: Interval must be > 0'],
  ] as const) {
    const { code, stdout, stderr } = await run(['services', 'register', file('good.json'), file(name)])
    t.same({ code, stdout }, { code: 1, stdout: '' })
    t.match(stderr, `${file(name)}: service "bad": ${problem}`)
    t.match(stderr, /\nNothing was registered\.\n$/)
  }
  t.same([...parts.localAgent.services().keys()], [], 'the valid file is not registered either')
  t.match(await run(['services', 'register', file('good.json')]), { code: 0, stdout: 'Registered service: good\n' })
})

void t.test('services register: settings without effect are named', async t => {
  const definition = {
    service: {
      name: 'far',
      port: 1,
      connect: {
        sidecar_service: {
          proxy: { mode: 'transparent', upstreams: [{ destination_name: 'b', datacenter: 'dc2', local_bind_port: 7001 }] },
        },
      },
    },
  }
  const dir = t.testdir({ 'far.json': JSON.stringify(definition) })
  const { code, stderr } = await run(['services', 'register', join(dir, 'far.json')])
  t.equal(code, 0)
  t.match(stderr, /^far: Connect\.SidecarService\.Proxy\.Upstreams\["b"\] has a listener only if the datacenter here is dc2/)
})

void t.test('config write: several entries come from files, lists and the output of config read', async t => {
  const dir = t.testdir({
    'a-router.hcl':
      'Kind = "service-router"\nName = "web"\nRoutes = [{ Match { HTTP { PathPrefix = "/a" } } Destination { Service = "api" } }]\n',
    'b-defaults.hcl': 'Kind = "service-defaults"\nName = "web"\nProtocol = "http"\n',
    'wrong.json': '{"Kind": "service-defaults", "Name": "x", "Foo": 1}',
  })
  const file = (name: string) => join(dir, name)
  const refused = await run(['config', 'write', file('b-defaults.hcl'), file('wrong.json')])
  t.match(refused, {
    code: 1,
    stdout: '',
    stderr: `Failed to decode config entry input service-defaults/x in ${file('wrong.json')}: 1 error occurred:`,
  })
  // As GET /v1/config/KIND answers, with what only the other agent can know.
  const list =
    '[{"Kind": "service-defaults", "Name": "api", "Protocol": "http", "Hash": 16432141828414455514, "CreateIndex": 39, "ModifyIndex": 39}]'
  t.same(await run(['config', 'write', file('a-router.hcl'), '-', file('b-defaults.hcl')], list), {
    code: 0,
    stdout:
      'Config entry written: service-router/web\nConfig entry written: service-defaults/api\nConfig entry written: service-defaults/web\n',
    stderr: '',
  })
  const read = async (name: string) => (await run(['config', 'read', '-kind=service-defaults', `-name=${name}`])).stdout
  const both = (await read('api')) + (await read('web'))
  t.match(await run(['config', 'write', '-'], both), {
    code: 0,
    stdout: 'Config entries unchanged: 2\n',
  })
  t.match(await run(['config', 'write', '-cas', '-modify-index=1', '-'], both), { code: 1, stderr: '-cas works for one config entry' })
  t.same(await run(['config', 'write', '-'], '[]'), { code: 0, stdout: '', stderr: 'The input has no config entry: nothing was written\n' })
})
