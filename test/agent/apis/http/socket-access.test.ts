// unix_sockets, from the configuration to the socket file.
import { statSync } from 'node:fs'
import { userInfo } from 'node:os'
import { join } from 'node:path'
import t from 'tap'
import { loadConfig } from '../../../../src/agent/config/load.ts'
import { startHttpServer } from '../../../../src/agent/apis/http/server.ts'
import { silentLogger } from '../../../../src/lib/log.ts'
import { agentWithHttp } from '../../../support/scenes/agent-parts.ts'
import { temporaryDirectory } from '../../../support/temporary-directory.ts'

t.test('the socket gets its mode and owner, or else stays private', async t => {
  const agent = await agentWithHttp({ datacenter: 'dc1' })
  const dir = temporaryDirectory('http')
  t.teardown(() => agent.close())
  const path = join(dir, 'http.sock')
  const me = userInfo()
  const [uid, gid] = me.uid === 0 ? [4711, 4712] : [me.uid, process.getgroups!().at(0)!]
  process.umask(0o002)
  for (const [settings, expected] of [
    ['mode = "0600"', { mode: 0o600, uid: me.uid }],
    [`user = "${uid}", group = "${gid}"`, { mode: 0o775, uid, gid }],
    [`mode = "660", user = "${me.username}", group = "${gid}"`, { mode: 0o660, uid: me.uid, gid }],
    ['mode = "660", group = "no-such-group"', { mode: 0o700 }],
  ] as const) {
    const { listeners } = loadConfig({ dev: true, hcl: [`addresses { http = "unix://${path}" }`, `unix_sockets { ${settings} }`] })
    const server = await startHttpServer({ listen: listeners.http!, agent: agent.parts, logger: silentLogger() })
    const file = statSync(path)
    t.has({ mode: file.mode & 0o777, uid: file.uid, gid: file.gid }, expected, settings)
    await server.close()
  }
  t.throws(() => loadConfig({ dev: true, hcl: ['unix_sockets { mode = "rw" }'] }), /unix_sockets.mode: must be octal/)
})
