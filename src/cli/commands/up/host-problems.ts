/** The problems that `status` and `check` add to the agent's: those of the installation, of the next boot, and of the file of `apply`. */
import { existsSync } from 'node:fs'
import { dirname, join } from 'node:path'
import type { AgentClient } from '../../../api-client/client.ts'
import { messageOf } from '../../../lib/errors.ts'
import { findOwnAgent } from '../../../lib/host/own-agents.ts'
import { shellWord } from '../../../lib/text/shell-word.ts'
import { buildName } from '../../../lib/version.ts'
import type { StatusProblem, Status } from '../../../wire/status.ts'
import type { CliContext } from '../../context.ts'
import { localProblem } from '../../local-problem.ts'
import { validateConfig } from '../agent/validate.ts'
import { fileProblems } from '../apply/file-problems.ts'
import { Host } from './host.ts'
import { programDigest, programPath } from './installation.ts'
import { bootObstacles, installedDirectory } from './systemd.ts'

export async function hostProblems(client: AgentClient, context: CliContext, status?: Status): Promise<StatusProblem[]> {
  return [...(await installationProblems(client, context)), ...(await fileProblems(client, status))]
}

async function installationProblems(client: AgentClient, { env }: CliContext): Promise<StatusProblem[]> {
  const directory = findOwnAgent(env['HOME'], client.address)?.hostDirectory
  if (directory === undefined) return []
  const host = new Host(directory)
  const isInstalled = installedDirectory() === host.directory
  const up = `isthmus up${isInstalled ? '' : ` --data-dir ${shellWord(directory)}`}`
  const problems: StatusProblem[] = []
  const add = (Kind: string, Text: string, Advice: string) => problems.push(localProblem(Kind, Text, Advice))

  const running = host.settings.applied?.program
  // Another program, such as a test, may run this command.
  const isProgram = existsSync(join(dirname(programPath()), 'program'))
  if (running && isProgram && !running.endsWith(programDigest(programPath())))
    add('upgrade-pending', `The installed release, ${buildName}, differs from the one that this host runs.`, `To apply it: ${up}`)
  const obstacles = isInstalled ? bootObstacles() : []
  if (obstacles.length > 0) add('boot-broken', `This host would not start again: ${obstacles.join('; ')}.`, `To repair it: ${up}`)
  if (host.ownFiles().length > 0)
    await validateConfig([host.path('agent.d')]).catch((error: unknown) =>
      add(
        'boot-broken',
        `The agent would not start again. ${messageOf(error).replaceAll(/\s+/g, ' ')}`,
        `Correct the file, and run: ${up}`,
      ),
    )
  return problems
}
