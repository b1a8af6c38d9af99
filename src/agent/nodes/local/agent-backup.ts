/** Reads the saved agent's services and checks from a backup. They are validated like a request, because an archive may come from anywhere. */
import { messageOf, MeshError } from '../../../lib/errors.ts'
import { CheckDefinition, HealthCheck } from '../../../mesh/catalog/check.ts'
import { NodeService } from '../../../mesh/catalog/service.ts'
import { keys } from '../../state/catalog/keys.ts'
import { readLocalNode } from './local-node.ts'
import { readLocal, type StoredLocal } from './local-records.ts'
import { readTokens } from './registration-tokens.ts'

export interface AgentBackup {
  /** Id of the saved data directory; absent in backups of releases before this record existed. */
  data: string | undefined
  /** Id of the saved node; absent in the same backups as `data`. */
  node: string | undefined
  local: StoredLocal | undefined
  /** The tokens that registered the agent's proxies, by service id. */
  tokens: ReadonlyMap<string, string>
}

export function readBackup(saved: Iterable<{ key: string; value: Uint8Array }>, node: string): AgentBackup {
  const entries = [...saved]
  const identity = entries.find(({ key }) => key === keys.localNode())
  try {
    const { id, data } = (identity && readLocalNode(identity.value)) ?? {}
    const tokens = readTokens(entries.filter(({ key }) => key.startsWith(keys.localProxyToken(''))))
    return { data, node: id, tokens, local: data === undefined ? undefined : checked(readLocal(entries, node)) }
  } catch (error) {
    throw new MeshError('invalid', `failed to restore from snapshot: the local state of the saved agent is malformed: ${messageOf(error)}`)
  }
}

function checked({ services, checks }: StoredLocal): StoredLocal {
  return {
    services: NodeService.array().parse(services),
    checks: checks.map(({ check, definition, expiresAtMs }) => ({
      check: HealthCheck.parse(check),
      definition: CheckDefinition.optional().parse(definition),
      expiresAtMs: typeof expiresAtMs === 'number' ? expiresAtMs : undefined,
    })),
  }
}
