/** PostgreSQL as the application of a `tcp` service, and pgbench as its load. Both run on the core of the load. */
import { chmodSync } from 'node:fs'
import { join } from 'node:path'
import { freePorts } from '../../test/support/free-ports.ts'
import { until } from '../../test/support/processes.ts'
import { postgresProgram, runOn, startOn } from '../machine/programs.ts'
import { scratchDirectory } from '../machine/scratch.ts'
import type { Loaded } from './load.ts'

const connectionFlags = (port: number) => ['-h', '127.0.0.1', '-p', String(port), '-U', 'postgres']

/** PostgreSQL refuses to run as root. */
function serverCommand(name: string, args: string[]): [string, string[]] {
  const program = postgresProgram(name)
  return process.getuid?.() === 0 ? ['setpriv', ['--reuid=65534', '--regid=65534', '--clear-groups', program, ...args]] : [program, args]
}

async function succeed(command: string, args: string[]): Promise<string> {
  const { code, stdout, stderr } = await runOn('load', command, args)
  if (code !== 0) throw new Error(`${command}: ${stderr || stdout}`)
  return stdout
}

export async function startPostgres(): Promise<{ port: number; stop(): Promise<void> }> {
  const directory = scratchDirectory()
  chmodSync(directory, 0o777)
  const data = join(directory, 'data')
  const [port] = (await freePorts(1)) as [number]
  await succeed(...serverCommand('initdb', ['-D', data, '-U', 'postgres', '-A', 'trust', '--no-sync']))
  const running = startOn('load', ...serverCommand('postgres', ['-D', data, '-h', '127.0.0.1', '-p', String(port), '-k', directory]))
  await until('PostgreSQL responds', () => succeed(postgresProgram('pg_isready'), connectionFlags(port)))
  await succeed(postgresProgram('pgbench'), [...connectionFlags(port), '-i', 'postgres'])
  return { port, stop: () => running.stop() }
}

/** Each query opens a connection, as a PHP page does. */
export async function loadPostgres(port: number, seconds: number, clients: number): Promise<Loaded> {
  const wholeSeconds = Math.ceil(seconds)
  const load = ['-C', '-S', '-n', '-c', String(clients), '-T', String(wholeSeconds)]
  const report = await succeed(postgresProgram('pgbench'), [...connectionFlags(port), ...load, 'postgres'])
  const figure = (pattern: RegExp) => Number(pattern.exec(report)?.[1])
  return {
    requests: figure(/actually processed: (\d+)/),
    errors: figure(/failed transactions: (\d+)/) || 0,
    seconds: wholeSeconds,
    meanMs: figure(/latency average = ([\d.]+) ms/),
    // pgbench does not report quantiles.
    p50Ms: Number.NaN,
    p99Ms: Number.NaN,
  }
}
