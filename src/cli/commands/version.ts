/** `isthmus version`: prints the version, the commit and the data format. Scripts parse the first line and the JSON members. */
import type { Command } from 'commander'
import { standaloneInstallation } from '../../lib/host/standalone.ts'
import { commit, dataFormat, version } from '../../lib/version.ts'
import { checkFormat, say, withFormat } from '../command.ts'
import type { CliContext } from '../context.ts'

export function registerVersion(program: Command, context: CliContext): void {
  program.version(`isthmus v${version}`, '-v, --version', 'print the version')
  withFormat(program.command('version').description('Print the version, the commit and the data format')).action(
    ({ format }: { format: string }) => {
      // Consul's test SDK reads these keys.
      const ofConsul = { Version: version, Revision: '', Prerelease: '', BuildDate: '', RPC: { Default: 2, Min: 2, Max: 3 } }
      const json = { ...ofConsul, Commit: commit, DataFormat: dataFormat }
      const lines = [`isthmus v${version}`, `Commit: ${commit || 'unknown'}`, `Data format: ${dataFormat}`]
      const standalone = standaloneInstallation()
      if (standalone) lines.push(`Runtime: Node ${process.version}${standalone.isTestBuild ? ' (test build, not for production)' : ''}`)
      say(context, checkFormat(format) === 'json' ? JSON.stringify(json, undefined, 3) : lines.join('\n'))
    },
  )
}
