/** Real work across one peering and through a black-out: pgbench against PostgreSQL, beside a large HTTP download. */
import { execFile } from 'node:child_process'
import { appendFileSync, chmodSync } from 'node:fs'
import { join } from 'node:path'
import { promisify } from 'node:util'
import { until } from '../../test/support/until.ts'
import { postgresProgram } from '../machine/programs.ts'
import { sleep } from './network.ts'
import { describe, table, usualShape, type Part } from './part.ts'
import { isthmusPath, ports, type Path } from './paths.ts'

const run = promisify(execFile)
const downloadBytes = 500e6
const unprivileged = ['--reuid', 'nobody', '--regid', '65534', '--clear-groups']
const throughMesh = ({ home }: Path) => ['-h', home.address, '-p', String(ports.extraUpstream), '-U', 'postgres']

export const job: Part = {
  async start(settings) {
    const initdb = postgresProgram('initdb')
    const path = await isthmusPath('http', { ...settings, shape: settings.shapes?.[0] ?? usualShape }, 5432)
    const { directory, address } = path.west
    chmodSync(directory, 0o777)
    await run('setpriv', [...unprivileged, initdb, '-D', 'postgres', '-U', 'postgres', '-A', 'trust', '--no-sync'], { cwd: directory })
    appendFileSync(join(directory, 'postgres/pg_hba.conf'), 'host all all samehost trust\n')
    path.west.start('postgres', 'setpriv', ...unprivileged, postgresProgram('postgres'), '-D', 'postgres', '-h', address, '-k', directory)
    await until('PostgreSQL responds', () => run(postgresProgram('pg_isready'), throughMesh(path)), 60_000, 250)
    await run(postgresProgram('pgbench'), ['-i', '-s', '4', '-h', directory, '-U', 'postgres', 'postgres'])
    return [path]
  },
  async measure(paths) {
    const path = paths[0]!
    const [pgbench, download] = await Promise.all([
      run(postgresProgram('pgbench'), [...throughMesh(path), '-n', '-c', '4', '-T', '40', 'postgres'], { timeout: 120_000 }).then(
        ({ stdout }) =>
          `ok: ${/processed: (\d+)/.exec(stdout)?.[1]} transactions, ${/failed transactions: (\d+)/.exec(stdout)?.[1] ?? 0} failed`,
        ({ stderr }: { stderr: string }) => `failed: ${stderr.split('\n')[0] || 'timeout'}`,
      ),
      path.client.call(`/down/${downloadBytes}`, { seconds: 300 }),
      sleep(10).then(() => path.link.blackout(10)),
    ])
    const outcome = download.error ?? (download.bytes === downloadBytes ? 'ok' : 'truncated')
    const column = {
      'pgbench over tcp, 4 clients for 40 s': pgbench,
      '500 MB download': `${outcome}: ${download.bytes.toLocaleString('en')} bytes in ${Math.round(download.ms / 1000)} s`,
    }
    return table(`Through a black-out of 10 s, at ${describe(path.options.shape)}:`, [{ name: 'isthmus' }], [column])
  },
}
