/** `isthmus keep-names`: the root process of `up --dns`. Only its unit and examples/compose/names.yaml run it, so the help omits it. */
import type { Command } from 'commander'
import type { CliContext } from '../../../context.ts'
import { untilSignal } from '../../../process/running.ts'
import { ServiceManager } from '../../../process/service-manager.ts'
import { endNames, NamesKeeper } from './keeper.ts'

export function registerKeepNames(program: Command, { env, stderr }: CliContext): void {
  program
    .command('keep-names <data-dir>', { hidden: true })
    .description('Keep the firewall rule, the routes and /etc/hosts of "up --dns" current')
    .action((directory: string) => {
      const start = async () => {
        const report = (text: string) => void stderr.write(`${text}\n`)
        const keeper = new NamesKeeper(directory, report)
        await new ServiceManager(env).ready('keeping the names current')
        return {
          async stop() {
            keeper.stop()
            endNames(directory, 'close', report)
          },
          // For an upgrade, the process exits without closing the names, and systemd starts the new release.
          replace: async () => async () => keeper.stop(),
        }
      }
      return untilSignal(start, { isService: true })
    })
}
