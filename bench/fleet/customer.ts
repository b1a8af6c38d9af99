/** The private memory of one idle customer on `isthmus up --foreground`, which has a share in both directions and has called each once. */
import { once } from 'node:events'
import { readFileSync, writeFileSync } from 'node:fs'
import { join } from 'node:path'
import { setTimeout as delay } from 'node:timers/promises'
import { Host, roles } from '../../src/cli/commands/up/host.ts'
import { type Running, start, until } from '../../test/support/processes.ts'
import { scratchDirectory } from '../machine/scratch.ts'
import type { Fleet } from './fleet.ts'
import { answers } from './orders.ts'

const quietMs = 90_000
const privateMiB = (pid: number) => Number(/Private_Dirty: +(\d+)/.exec(readFileSync(`/proc/${pid}/smaps_rollup`, 'utf8'))![1]) / 1024

export async function measureCustomer(fleet: Fleet, _size: number, report: (text: string) => void): Promise<void> {
  const home = scratchDirectory()
  const host = new Host(join(home, 'data'))
  const env = { HOME: home, ISTHMUS_DATA_DIR: host.directory }
  const atCustomer = (...words: string[]) => start('ip', ['netns', 'exec', 'customers', ...words], env)
  const isthmus = (line: string) => atCustomer(...fleet.program, ...line.split(' '))
  const succeeds = async (command: Running) => {
    if ((await once(command.child, 'close'))[0] !== 0) throw new Error(command.log())
  }
  const up = async (flags: string) => {
    const running = isthmus(`up --foreground ${flags}`)
    await until('the customer is up', async () => running.log().includes('is up'), 300_000)
    return running
  }

  await fleet.startVendor()
  writeFileSync(join(home, 'invite'), await fleet.run('invite acme'))
  await fleet.run('share api --app http://localhost:8080 --with acme')
  const first = await up(`--name acme --accept ${join(home, 'invite')}`)
  fleet.size++
  await succeeds(isthmus('import api@vendor --listen 8080'))
  // The customer's app is its own port for the vendor's API, so one call passes both shares.
  await succeeds(isthmus('share webhook --app http://localhost:8080 --with vendor'))
  await fleet.run('import webhook@acme --listen 9000')
  // The first start writes the code caches, and so is not typical.
  await first.stop()
  const supervisor = await up('--name acme')
  await until('a call passes both shares', () => answers(9000), 120_000)
  await delay(quietMs)
  const all = [supervisor.child.pid!, ...roles.map(role => host.pid(role))].map(privateMiB)
  const parts = ['supervisor', ...roles].map((name, at) => `${name} ${all[at]!.toFixed(1)}`)
  report(`the customer has ${all.reduce((a, b) => a + b).toFixed(0)} MiB of private memory (${parts.join(', ')})`)
}
