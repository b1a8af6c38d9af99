// Builds the Go programs in test/interop, which test isthmus with Go libraries. Without Go, or without access to the modules, these tests are skipped
// with a message.
import { execFile } from 'node:child_process'
import { join } from 'node:path'
import { promisify } from 'node:util'
import { isDeep } from './deep.ts'

const run = promisify(execFile)
/** Except in a deep run, building a program takes far longer than running it, so it gets no optimizations and no debug information. */
const flags = isDeep ? [] : ['-gcflags=all=-N -l -dwarf=false', '-ldflags=-s -w']

/** Builds test/interop/`name`. Returns why that is impossible; undefined on success. */
export async function buildGoProgram(name: string, program: string, nothing: string): Promise<string | undefined> {
  const source = join('test', 'interop', name)
  try {
    await run('go', ['mod', 'download'], { cwd: source, timeout: 60_000 })
  } catch (error) {
    const missing = (error as NodeJS.ErrnoException).code === 'ENOENT'
    return `${missing ? 'there is no go command' : 'go cannot download its modules'}: ${nothing}`
  }
  await run('go', ['build', ...flags, '-o', program, '.'], { cwd: source })
  return undefined
}

/** For the `skip` option of tap, which does not print the reason. */
export function loudly(skip: string | undefined): string | false {
  if (skip) process.stderr.write(`# SKIPPED: ${skip}\n`)
  return skip ?? false
}
