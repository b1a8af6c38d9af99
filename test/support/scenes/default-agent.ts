// Agents with the settings that a user gets, in the test's process. The scene chooses only directories and ports, so that a new cluster is secure.
import { join } from 'node:path'
import type { Test } from 'tap'
import { startAgent } from '../../../src/agent/agent.ts'
import { silentLogger } from '../../../src/lib/log.ts'
import { isthmus } from '../../cli/harness.ts'
import { AgentClient } from '../../../src/api-client/client.ts'
import { freePorts } from '../free-ports.ts'
import { temporaryDirectory } from '../temporary-directory.ts'

export type DefaultAgent = Awaited<ReturnType<typeof startDefaultAgent>>

/** `hcl` is the operator's configuration. Pass the `home` of a closed agent to start it again with its data. */
export async function startDefaultAgent(t: Test, name: string, hcl = '', home = temporaryDirectory(name)) {
  const isClient = hcl.includes('join_token')
  const [api, server, ...sidecars] = await freePorts(5)
  const ports = isClient
    ? { http: api, dns: 0 }
    : { https: api, dns: 0, grpc_tls: 0, server, sidecar_min_port: sidecars[0], sidecar_max_port: sidecars.at(-1) }
  const flags = { node_name: name, bind_addr: '127.0.0.1', data_dir: join(home, 'data'), ports }
  const agent = await startAgent({ hcl: [hcl], flags, env: { HOME: home } }, { logger: silentLogger() })
  t.teardown(() => agent.close())
  const env = { HOME: home, ISTHMUS_HTTP_ADDR: agent.address.url }
  return {
    agent,
    home,
    /** The environment of this user's commands. It has no token and no CA file. */
    env,
    /** Runs a command, and returns its standard output. Throws if it fails. */
    async run(words: string, stdin = ''): Promise<string> {
      const { code, stdout, stderr } = await isthmus(words.split(' '), { env, stdin })
      if (code !== 0) throw new Error(`isthmus ${words} exited with ${code}: ${stdout}${stderr}`)
      return stdout.trim()
    },
    /** Calls the API with the management token that the commands find. */
    api: (method: string, path: string, body?: object) => new AgentClient({}, { env }).request(method, path, { body }),
  }
}
