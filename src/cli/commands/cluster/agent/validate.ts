/** `isthmus validate`: checks an agent's configuration or config entries, without an agent. */
import type { Command } from 'commander'
import type { ConfigFormat } from '../../../../lib/text/document-format.ts'
import { messageOf } from '../../../../lib/errors.ts'
import { UserError } from '../../../../lib/user-error.ts'
import { parseConfigFormat, say } from '../../../command.ts'
import { readWatches } from './configured-watches.ts'
import type { CliContext } from '../../../context.ts'

export function registerValidate(program: Command, context: CliContext): void {
  program
    .command('validate')
    .description("Check an agent's configuration, or config entries")
    .argument('[files...]', 'files and directories of HCL, JSON or YAML')
    .option('--config-format <format>', 'format of files without a known extension: hcl, json or yaml', parseConfigFormat)
    .option('--quiet', 'print only errors')
    .action(async (files: string[], flags: { configFormat?: ConfigFormat; quiet?: boolean }) => {
      if (files.length === 0) throw new UserError('Must specify at least one config file or directory')
      const warnings = (await validateIfEntries(files, context)) ?? (await validateConfig(files, flags.configFormat))
      if (flags.quiet) return
      for (const warning of warnings) say(context, warning)
      say(context, 'Configuration is valid!')
    })
}

/** Returns the warnings, or undefined if the files have no config entries. */
async function validateIfEntries(files: string[], context: CliContext): Promise<string[] | undefined> {
  const { hasEntries, isEmptyDirectory, readEntries } = await import('../../catalog/config/documents.ts')
  // An empty checkout must fail here, as it does in `config write`.
  if (!hasEntries(files) && !files.every(isEmptyDirectory)) return undefined
  const { validateEntries } = await import('../../catalog/config/validate-entries.ts')
  return validateEntries(await readEntries(files, context))
}

/** Returns the warnings, or throws if an agent could not start with these files. `advice` follows the error. */
export async function validateConfig(files: string[], format?: ConfigFormat, advice = ''): Promise<string[]> {
  // The configuration loader is imported only here, so that other commands start faster.
  const { judgeConfig } = await import('../../../../agent/config/load.ts')
  try {
    const config = judgeConfig({ files, format })
    readWatches(config.watches)
    return config.warnings
  } catch (error) {
    throw new UserError(`Config validation failed: ${messageOf(error).trimEnd()}${advice}`, 1, { cause: error })
  }
}
