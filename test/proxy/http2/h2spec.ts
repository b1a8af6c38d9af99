/** Runs h2spec (github.com/summerwind/h2spec). H2SPEC_BIN names the program; else it is looked for on the PATH. */
import { spawn, spawnSync } from 'node:child_process'
import { readFileSync } from 'node:fs'
import { join } from 'node:path'
import type { Test } from 'tap'

const program = process.env['H2SPEC_BIN'] || 'h2spec'
export const skip =
  spawnSync(program, ['--version']).status !== 0 && 'neither H2SPEC_BIN nor h2spec on the PATH: HTTP/2 was not tested against h2spec'
// In a run of many files a skipped test is easily missed.
if (skip) process.stderr.write(`# SKIPPED: ${skip}\n`)

/** Returns the cases that have failed at a port of loopback. */
export async function h2specFailures(t: Test, port: number, ...flags: string[]): Promise<string[]> {
  const report = join(t.testdir(), 'report.xml')
  const child = spawn(program, ['-h', '127.0.0.1', '-p', String(port), '-o', '2', '-j', report, ...flags], { stdio: 'ignore' })
  await new Promise(resolve => child.once('close', resolve))
  const cases = [...readFileSync(report, 'utf8').matchAll(/<testcase package="([^"]*)" classname="([^"]*)"[^>]*>(<\/testcase>)?/g)]
  t.ok(cases.length > 140, `${cases.length} cases`)
  return cases.filter(([, , , passed]) => passed === undefined).map(([, section, name]) => `${section} ${name}`)
}
