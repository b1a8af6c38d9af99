/**
 * `isthmus operator key`: manages the cluster key, which encrypts the secrets in the store and in backups. The commands use the key file
 * directly, and never send the key over the HTTP API.
 */
import type { Command } from 'commander'
import { statSync } from 'node:fs'
import { addNewKey, addToKeyFile, formatKeys, keyFileOf, readKeyFile, type ClusterKey } from '../../../../agent/state/store/cluster-key.ts'
import { replaceFile } from '../../../../lib/host/replace-file.ts'
import { messageOf } from '../../../../lib/errors.ts'
import type { AgentClient } from '../../../../api-client/client.ts'
import { shellWord } from '../../../../lib/text/shell-word.ts'
import { UserError } from '../../../../lib/user-error.ts'
import { keysInFile, keysOfAgent } from '../../../cluster-key.ts'
import { agentCommand, say, type AgentCall } from '../../../command.ts'
import type { CliContext } from '../../../context.ts'

interface KeyFlags {
  dataDir?: string
}

export function registerKey(operator: Command, context: CliContext): void {
  const key = operator.command('key').description('Manage the cluster key, which encrypts the secrets in the store and in backups')
  const dataDir = ['--data-dir <dir>', 'data directory, also of a stopped agent; default: ask the running agent'] as const
  agentCommand<KeyFlags>(key, 'export', 'Print the key, or write it to a file', context, async call => {
    const [file] = call.args
    const text = formatKeys(await presentKeys(call))
    if (file === undefined) {
      context.stdout.write(text)
      return
    }
    replaceFile(file, text, 0o600)
    say(context, `Wrote the cluster key to ${file}`)
  })
    .argument('[file]')
    .option(...dataDir)
  agentCommand<KeyFlags>(key, 'import', 'Add the key of an export, or of a snapshot that contains it', context, async call => {
    const [file] = call.args
    if (file === undefined) throw new UserError('Missing FILE argument')
    const added = await keysInFile(file)
    const target = await keyFile(call)
    addToKeyFile(target, added)
    say(context, `${target} contains the cluster key ${added.map(({ id }) => id).join(', ')}`)
  })
    .argument('[file]')
    .option(...dataDir)
  const what = 'Generate a new key, and re-encrypt all stored secrets'
  agentCommand<KeyFlags>(key, 'rotate', what, context, call => rotate(call, context)).option(...dataDir)
}

async function rotate(call: AgentCall<KeyFlags>, context: CliContext): Promise<void> {
  const file = await keyFile(call)
  const [former] = await presentKeys(call)
  const { id } = addNewKey(file)
  const later = 'the agent seals its data with it when it starts next'
  const sealed = call.flags.dataDir === undefined ? await sealNow(call.client, id) : later
  say(context, `The cluster key is ${id} now; ${sealed}`)
  say(context, `Snapshots without a key that were saved before need ${former!.id}, which stays in ${file}`)
  const sameAgent = call.flags.dataDir === undefined ? call.sameAgent : ` --data-dir ${shellWord(call.flags.dataDir)}`
  say(context, `Keep a copy of the new one: isthmus operator key export FILE${sameAgent}`)
}

/**
 * Asks the agent to re-encrypt its secrets with the new key, and describes the result. A failure loses nothing, because the agent finishes
 * the work at its next start.
 */
async function sealNow(client: AgentClient, id: string): Promise<string> {
  try {
    const { ID: present, Records: records } = await client.json('PUT', '/v1/snapshot/key')
    if (present !== id) return `but another server has made ${present} the cluster key at the same time, and that key applies`
    return `${records} records are sealed with it`
  } catch (error) {
    return `sealing the data with it failed (${messageOf(error)}), and is done when the agent starts next`
  }
}

async function presentKeys(call: AgentCall<KeyFlags>): Promise<ClusterKey[]> {
  const file = await keyFile(call)
  const keys = readKeyFile(file)
  if (!keys) throw new UserError(`${file} does not exist; check --data-dir`)
  return keys
}

/** Returns the path of the key file: in --data-dir if that is given, and otherwise as the agent on this host reports it. */
async function keyFile({ client, flags: { dataDir } }: AgentCall<KeyFlags>): Promise<string> {
  if (dataDir !== undefined) {
    if (!statSync(dataDir, { throwIfNoEntry: false })?.isDirectory()) throw new UserError(`${dataDir} is not a directory; check --data-dir`)
    return keyFileOf(dataDir)
  }
  const found = await keysOfAgent(client)
  if (!found) {
    const why = await client.json('GET', '/v1/snapshot/key').then(
      () => 'try again',
      (error: unknown) => messageOf(error),
    )
    throw new UserError(
      `${client.address} did not return the path of its cluster key: ${why}; give a token that has permission, or name its data_dir with --data-dir`,
    )
  }
  if (!found.keys) throw new UserError(`cannot use the cluster key: ${found.problem}; run this on the agent's host as its user or as root`)
  return found.file
}
