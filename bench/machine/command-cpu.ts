/** Measures the CPU time of a short command. */
import { execFile } from 'node:child_process'
import { promisify } from 'node:util'

/** Fails if the exit code is above `maxCode`. Node does not report the usage of a child; bash does, in the second line of `times`. */
export async function commandMs(command: string[], env: Record<string, string>, maxCode = 0): Promise<number> {
  const script = `"$@" >/dev/null; [ $? -le ${maxCode} ] && times`
  const { stdout } = await promisify(execFile)('bash', ['--norc', '-c', script, 'bash', ...command], { env: { ...process.env, ...env } })
  const times = [...stdout.split('\n')[1]!.matchAll(/(\d+)m(\d+)[.,](\d{3})s/g)]
  return times.reduce((sum, [, minutes, seconds, ms]) => sum + Number(minutes) * 60_000 + Number(seconds) * 1000 + Number(ms), 0)
}
