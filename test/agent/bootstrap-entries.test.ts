/** The config entries of an agent's configuration: written if they are missing, kept if they exist; the log says which differ. */
import { writeFileSync } from 'node:fs'
import { join } from 'node:path'
import t from 'tap'
import { startAgent } from '../../src/agent/agent.ts'
import { createLogger } from '../../src/lib/log.ts'
import { against } from '../cli/harness.ts'
import { temporaryDirectory } from '../support/temporary-directory.ts'

t.test('a start writes entries that are missing and names those that differ; a reload says so', async t => {
  const dir = temporaryDirectory('bootstrap')
  const file = join(dir, 'agent.json')
  const write = (...bootstrap: object[]) => {
    const ports = { http: 0, dns: 0, grpc: -1, grpc_tls: 0 }
    const config = {
      node_name: 'alpha',
      secure: false,
      bind_addr: '127.0.0.1',
      data_dir: join(dir, 'data'),
      ports,
      config_entries: { bootstrap },
    }
    writeFileSync(file, JSON.stringify(config))
  }
  let lines: { msg: string; level: string; entries?: string[]; keys?: string[] }[] = []
  const stream = { write: (line: string) => void lines.push(JSON.parse(line) as (typeof lines)[0]) }
  const start = () => startAgent({ files: [file] }, { logger: createLogger({ level: 'info', stream }) })
  const told = () =>
    lines.filter(({ msg, keys }) => /config_entries/.test(msg) || keys).map(({ level, msg, entries }) => ({ level, msg, entries }))
  const intentions = (action: string) => ({
    kind: 'service-intentions',
    name: 'api',
    sources: [
      { name: '*', action: 'deny' },
      { name: 'web', action },
    ],
  })
  const defaults = (name: string, protocol?: string) => ({ kind: 'service-defaults', name, ...(protocol && { protocol }) })
  const global = { kind: 'proxy-defaults', name: 'global', config: { protocol: 'http' } }

  write(intentions('allow'), defaults('api', 'HTTP'), defaults('db'), global)
  const first = await start()
  t.same(told(), [])
  write(intentions('deny'), defaults('api', 'HTTP'), defaults('db'), global, defaults('late', 'grpc'))
  t.match(await against(first.httpUrl)(['reload']), {
    code: 0,
    stdout: 'Configuration reload triggered\n',
    stderr: /^Not applied: config_entries changed: .* isthmus config write FILE\n$/,
  })
  t.same(told(), [
    {
      level: 'warn',
      msg: 'config_entries changed: a restart adds missing entries and keeps existing ones; to change those, run: isthmus config write FILE',
      entries: undefined,
    },
  ])
  await first.close()

  lines = []
  const second = await start()
  t.teardown(() => second.close())
  t.same(told(), [
    {
      level: 'warn',
      msg: 'these entries of config_entries.bootstrap differ from the stored ones, which were kept; change them with: isthmus config write FILE',
      entries: ['service-intentions/api'],
    },
  ])
  const read = async (path: string) => (await (await fetch(`${second.httpUrl}/v1/config/${path}`)).json()) as Record<string, unknown>
  t.match(await read('service-intentions/api'), { Sources: [{ Name: 'web', Action: 'allow' }, { Name: '*' }] })
  t.match(await read('service-defaults/late'), { Protocol: 'grpc' })
})
