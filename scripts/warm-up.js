// Starts and stops an agent once, so that it writes its code cache (src/cli/code-cache.ts) beside the program. The first real start is then fast, also for
// users who may not write there. The agent listens only on free ports of loopback. If it fails, the build goes on: the first real start writes the cache.
import { spawn } from 'node:child_process'
import { once } from 'node:events'
import { mkdtempSync, rmSync, writeFileSync } from 'node:fs'
import { tmpdir } from 'node:os'
import { join } from 'node:path'
import { createInterface } from 'node:readline'

export async function warmUp(dist) {
  const home = mkdtempSync(join(tmpdir(), 'isthmus-warm-up-'))
  const config = join(home, 'agent.hcl')
  writeFileSync(
    config,
    'secure = false\nnode_name = "warm-up"\nbind_addr = "127.0.0.1"\nports { http = 0, dns = 0, grpc = -1, grpc_tls = 0 }\n',
  )
  const args = [join(dist, 'bin', 'isthmus.js'), 'agent', '--config-file', config, '--data-dir', join(home, 'data')]
  // No other variable may configure this agent. NODE_OPTIONS is part of a cache's name.
  const env = { HOME: home, NODE_OPTIONS: process.env.NODE_OPTIONS }
  const agent = spawn(process.execPath, args, { env, stdio: ['ignore', 'pipe', 'ignore'], timeout: 30_000, killSignal: 'SIGKILL' })
  const ended = once(agent, 'exit')
  for await (const line of createInterface(agent.stdout)) {
    const url = /^ *HTTP: (http:\S+)$/.exec(line)?.[1]
    if (url === undefined) continue
    await fetch(`${url}/v1/status/leader`).catch(() => undefined)
    agent.kill()
  }
  const [code] = await ended
  if (code !== 0)
    console.warn('the agent did not run after the build, so it has no code cache yet; try: node dist/bin/isthmus.js agent --dev')
  rmSync(home, { recursive: true, force: true })
}
