/** The problems that `status` and `check` add to the agent's: those of a client agent's disk, of the installation, of the next boot, and of `--dns`. */
import { existsSync } from 'node:fs'
import { dirname, join } from 'node:path'
import { namesCause } from '../../../agent/operations/diagnostics/names-problems.ts'
import type { AgentClient } from '../../../api-client/client.ts'
import { messageOf } from '../../../lib/errors.ts'
import { shellWord } from '../../../lib/text/shell-word.ts'
import { buildName } from '../../../lib/version.ts'
import type { StatusProblem } from '../../../wire/views/status.ts'
import type { CliContext } from '../../context.ts'
import { localProblem } from '../../local-problem.ts'
import { validateConfig } from '../cluster/agent/validate.ts'
import { readImports } from '../sharing/import-list.ts'
import { type Host, hostOfClient } from './host.ts'
import { programDigest, programPath } from './installation.ts'
import { nameProblems } from './names/name-problems.ts'
import { bootObstacles, installedDirectory } from './systemd.ts'

export interface HostProblems {
  problems: StatusProblem[]
  /** True if the agent's problem with this `cause` is an earlier result of the same checks. */
  supersedes: (cause: string | undefined) => boolean
}

export async function hostProblems(client: AgentClient, context: CliContext): Promise<HostProblems> {
  const host = hostOfClient(client, context)
  return {
    problems: [...(await ownStoreProblems(client)), ...(host ? await installationProblems(host, client) : [])],
    supersedes: cause => host !== undefined && cause?.startsWith(namesCause(host.settings.name)) === true,
  }
}

/** The servers do not know the state of a client agent's disk. Reports nothing if the token lacks `agent:read`. */
async function ownStoreProblems(client: AgentClient): Promise<StatusProblem[]> {
  const self = await client.json('GET', '/v1/agent/self').catch(() => undefined)
  const problem = self?.Stats?.store?.problem
  if (problem === undefined) return []
  return [localProblem('store-failing', `Writes fail at this host: ${problem}.`, 'Calls continue, but changes fail.', 'critical')]
}

async function installationProblems(host: Host, client: AgentClient): Promise<StatusProblem[]> {
  const { directory } = host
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
  const gone = isInstalled
    ? undefined
    : host
        .read('supervisor.paths')
        .split('\n')
        .find(path => path !== '' && !existsSync(path))
  if (gone)
    add(
      'boot-broken',
      `${gone} is gone, so a process of this host cannot start again.`,
      'Stop "isthmus up --foreground", and start it again.',
    )
  if (host.ownFiles().length > 0)
    await validateConfig([host.path('agent.d')]).catch((error: unknown) =>
      add(
        'boot-broken',
        `The agent would not start again. ${messageOf(error).replaceAll(/\s+/g, ' ')}`,
        `Correct the file, and run: ${up}`,
      ),
    )
  if (host.settings.dns) problems.push(...(await nameProblems(host, await readImports(client), up)))
  return problems
}
