/** `isthmus config list`: lists config entries, or saves them as a directory that `config write` accepts. */
import { revokedKinds, withStoredDenials } from '../../../../mesh/access/stored-denials.ts'
import { encodeConfigEntry } from '../../../../wire/views/config-entry-json.ts'
import { printWarnings } from '../../../access-report.ts'
import { agentEntries, agentRevocations } from '../../../agent-entries.ts'
import { existsSync, mkdirSync, readdirSync, writeFileSync } from 'node:fs'
import { join } from 'node:path'
import { apiPath } from '../../../../api-client/api-path.ts'
import { doing } from '../../../../api-client/errors.ts'
import { messageOf } from '../../../../lib/errors.ts'
import { listed } from '../../../../lib/text/listed.ts'
import { UserError } from '../../../../lib/user-error.ts'
import { type ConfigEntryKind, configEntryKinds } from '../../../../mesh/config/config-entry.ts'
import { type AgentCall, say } from '../../../command.ts'
import { printNotes } from '../../../known-names.ts'
import { listIfKnown } from '../../../list-entries.ts'
import { entryName, labelOf } from './documents.ts'

export interface ListFlags {
  kind?: string
  filter?: string
  outputDir?: string
  withRevocations?: boolean
}

export async function listEntries(call: AgentCall<ListFlags>): Promise<void> {
  const { client, context, flags } = call
  const { kind, filter, outputDir } = flags
  if (flags.withRevocations && (outputDir === undefined || kind))
    throw new UserError('--with-revocations needs --output-dir without --kind, because a revocation concerns several kinds')
  if (filter !== undefined && !kind) throw new UserError('--filter needs --kind, because each kind has other fields')
  const entries = kind
    ? await doing(
        `listing config entries for kind ${JSON.stringify(kind)}`,
        client.json('GET', apiPath('/v1/config/:kind', kind), { query: { filter } }),
      )
    : (await Promise.all((Object.keys(configEntryKinds).sort() as ConfigEntryKind[]).map(each => listIfKnown(client, each)))).flat()
  if (client.wasFiltered && (!kind || outputDir !== undefined))
    printNotes(context, ['the entries that this token may not read are left out'])
  if (outputDir === undefined) {
    for (const entry of entries) say(context, kind ? entryName(entry, kind) : labelOf(entry))
    return
  }
  const { saved = [], keys = [] } = Object.groupBy(flags.withRevocations ? await withDenials(call, entries) : entries, each =>
    each.Kind === 'inline-certificate' ? 'keys' : 'saved',
  )
  try {
    save(saved, outputDir)
  } catch (error) {
    throw new UserError(`Failed to save the entries in ${outputDir}: ${messageOf(error)}`, 1, { cause: error })
  }
  if (keys.length > 0) printNotes(context, [`the agent returns no private key, so these are not saved: ${listed(keys.map(labelOf))}`])
  if (!flags.withRevocations && (await agentRevocations(client))?.all.length !== 0) printWarnings(call, [revocationWarning])
  say(context, `Config entries saved in ${outputDir}: ${saved.length}`)
}

const revocationWarning =
  'the files do not include revocations, so another cluster may allow the revoked calls; to move the entries there, add --with-revocations'

async function withDenials({ client }: AgentCall, given: readonly Record<string, unknown>[]): Promise<Record<string, unknown>[]> {
  const { entries, lacksRevocations } = await agentEntries(client)
  if (lacksRevocations) throw new UserError('--with-revocations needs a token with mesh:read and peering:read')
  const others = given.filter(each => !revokedKinds.some(kind => kind === each['Kind']))
  return [...others, ...withStoredDenials(entries.inPartition(client.partition)).map(each => ({ ...encodeConfigEntry(each) }))]
}

/** Writes `KIND/NAME.json` for each entry, without the fields that belong to one cluster. */
function save(entries: readonly Record<string, unknown>[], directory: string): void {
  if (existsSync(directory) && readdirSync(directory).some(name => !name.startsWith('.')))
    throw new Error('it is not empty; name a new directory')
  mkdirSync(directory, { recursive: true })
  for (const { CreateIndex: _created, ModifyIndex: _modified, Hash: _hash, Status: _status, Partition: _partition, ...entry } of entries) {
    const kind = String(entry['Kind'])
    // A shell would expand `*`, and a leading dot would hide the file.
    const name = encodeURIComponent(entryName(entry, kind)).replaceAll('*', '%2A').replace(/^\./, '%2E')
    mkdirSync(join(directory, kind), { recursive: true })
    writeFileSync(join(directory, kind, `${name}.json`), `${JSON.stringify(entry, undefined, 2)}\n`, { flag: 'wx' })
  }
}
