/** Reads the cluster key, which encrypts stored secrets, from the key file of an agent on this host, from an export or from a backup. */
import { clusterKeyIn } from '../agent/state/backup/sealed-state.ts'
import { unpack } from '../agent/state/backup/archive.ts'
import { parseKeys, readKeyFile, type ClusterKey } from '../agent/state/store/cluster-key.ts'
import { messageOf } from '../lib/errors.ts'
import type { AgentClient } from '../api-client/client.ts'
import { UserError } from '../lib/user-error.ts'
import { readFile } from '../lib/host/user-input.ts'

export interface FoundKeys {
  file: string
  /** ID of the key that the agent currently encrypts with. */
  id: string
  /** The keys in the file. Undefined if this user cannot read the file or it lacks the current key; `problem` then says why. */
  keys: ClusterKey[] | undefined
  problem: string
}

/** Asks the agent for the path of its key file, and reads it. Returns undefined if the agent has no cluster key or withholds the path. */
export async function keysOfAgent(client: AgentClient): Promise<FoundKeys | undefined> {
  const at = await client.json('GET', '/v1/snapshot/key').catch(() => undefined)
  if (!at) return undefined
  const found = { file: at.File, id: at.ID, keys: undefined }
  try {
    const keys = readKeyFile(at.File)
    if (keys?.some(({ id }) => id === at.ID)) return { ...found, keys, problem: '' }
    return {
      ...found,
      problem: `${at.File} is not the agent's on this host, or the agent could not store its newest key there, as on a full disk`,
    }
  } catch (error) {
    return { ...found, problem: messageOf(error) }
  }
}

/** Reads the keys from a file of `isthmus operator key export`, or from a backup archive that contains them. */
export async function keysInFile(file: string): Promise<ClusterKey[]> {
  const content = readFile(file)
  const isArchive = content[0] === 0x1f && content[1] === 0x8b
  const text = isArchive ? clusterKeyIn(await unpack([content], () => {})) : content.toString()
  if (text === undefined) throw new UserError(`${file} does not contain its cluster key; take an archive that does, or an exported key`)
  return parseKeys(text, file)
}
