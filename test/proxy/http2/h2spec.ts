/** Runs h2spec (github.com/summerwind/h2spec). The program is H2SPEC_BIN, the one that .ci/install provides, or the one in the PATH. */
import { spawn, spawnSync } from 'node:child_process'
import { existsSync, readFileSync } from 'node:fs'
import { join } from 'node:path'
import type { Test } from 'tap'
import { dist } from '../../../bench/machine/programs.ts'

const installed = join(dist, '..', '.build', 'bin', 'h2spec')
const program = process.env['H2SPEC_BIN'] || (existsSync(installed) ? installed : 'h2spec')
export const skip =
  spawnSync(program, ['--version']).status !== 0 && 'neither H2SPEC_BIN nor h2spec on the PATH: HTTP/2 was not tested against h2spec'
// In a run of many files a skipped test is easily missed.
if (skip) process.stderr.write(`# SKIPPED: ${skip}\n`)

/** Returns the cases that have failed at a port of loopback. */
export async function h2specFailures(t: Test, port: number, ...flags: string[]): Promise<string[]> {
  const report = join(t.testdir(), 'report.xml')
  const child = spawn(program, ['-h', '127.0.0.1', '-p', String(port), '-o', '30', '-j', report, ...flags], { stdio: 'ignore' })
  await new Promise(resolve => child.once('close', resolve))
  const cases = [...readFileSync(report, 'utf8').matchAll(/<testcase package="([^"]*)" classname="([^"]*)"[^>]*>(<\/testcase>)?/g)]
  t.ok(cases.length > 140, `${cases.length} cases`)
  return cases.filter(([, , , passed]) => passed === undefined).map(([, section, name]) => `${section} ${name}`)
}
