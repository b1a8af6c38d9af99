// Runs `isthmus load` against a port on loopback, and returns its JSON report.
import type { LoadReport } from '../../src/cli/commands/diagnostics/load/recorder.ts'
import { isthmus } from './harness.ts'

export async function load(port: number, flags: string, path = '/'): Promise<LoadReport> {
  const { stdout, stderr } = await isthmus(['load', `http://127.0.0.1:${port}${path}`, '--json', ...flags.split(' ')])
  if (stdout === '') throw new Error(stderr)
  return JSON.parse(stdout) as LoadReport
}
