/** Runs the command line and sets the exit code. This file is bundled as CommonJS for the code cache, so it cannot use top-level await. */
import { run } from './command.ts'
import { commands } from './commands.ts'
import { processContext } from './context.ts'

/**
 * The process exits this long after the command, even if a handle is still open. A connection attempt to a vanished host, for example,
 * would take minutes to fail.
 */
const endsAfterMs = 1000
/** The exit code if the event loop empties before the command finishes. Node uses the same code for an unsettled top-level await. */
const unfinished = 13

process.exitCode = unfinished
void run(process.argv.slice(2), commands, processContext()).then(code => {
  process.exitCode = code
  setTimeout(() => process.stdout.writableLength === 0 && process.exit(), endsAfterMs).unref()
})
