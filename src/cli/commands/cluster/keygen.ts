/** `isthmus keygen`: generates a key for the `encrypt` setting, with which agents on other hosts join the cluster. */
import type { Command } from 'commander'
import { randomBytes } from 'node:crypto'
import { say } from '../../command.ts'
import type { CliContext } from '../../context.ts'

export function registerKeygen(program: Command, context: CliContext): void {
  program
    .command('keygen')
    .description('Generate a shared key for the "encrypt" setting')
    .action(() => say(context, randomBytes(32).toString('base64')))
}
