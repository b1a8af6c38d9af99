/** Compares what the files of `isthmus apply` list with what is open. */
import type { AgentClient } from '../../../api-client/client.ts'
import { shellWord } from '../../../lib/text/shell-word.ts'
import { hostService } from '../../../mesh/catalog/single-host.ts'
import { quotaText } from '../../../mesh/config/quotas.ts'
import type { Applied } from '../../../mesh/records/applied-files.ts'
import type { ShareRow } from '../../../wire/shares.ts'
import { type Status, type StatusProblem, statusPath } from '../../../wire/status.ts'
import { localProblem } from '../../local-problem.ts'
import type { ListedShare } from './access-file.ts'
import { appliedRecords, partsOfShareKey, shareKey } from './applied-record.ts'

export interface OpenAccess {
  peers: Set<string>
  /** As `NAME URL`. */
  apps: Set<string>
  /** By `shareKey`. */
  shares: Map<string, ShareRow>
  /** As `SERVICE@PEER`. */
  ports: Set<string>
}

export function openAccessOf({ Partners, Apps = [] }: Status): OpenAccess {
  const ports = Partners.flatMap(each => each.Imports).filter(
    row => row.Listen.length > 0 && row.Consent !== 'refused' && [hostService, '*'].includes(row.Caller),
  )
  return {
    apps: new Set(Apps.map(each => `${each.Name} ${each.URL}`)),
    peers: new Set(Partners.flatMap(each => (each.State === 'absent' ? [] : each.Name))),
    shares: new Map(Partners.flatMap(each => each.Shares).map(row => [shareKey(row.Service, `${row.Caller}@${row.Peer}`), row])),
    ports: new Set(ports.map(row => `${row.Service}@${row.Peer}`)),
  }
}

export function isOpenShare(open: OpenAccess, key: string): boolean {
  const row = open.shares.get(key)
  return row?.State === 'active' && row.Exported
}

/** Returns a text that changes with the terms of a share, but not with a renewal. */
export function storedTerms(row: ShareRow | undefined): string | undefined {
  return row && [row.Paths ?? row.Access, row.Methods ?? '', row.Limits, row.ExpiresAt && 'expires'].join('|')
}

/** Returns the `storedTerms` of a share that has the listed terms. Reading them back instead could return those of a concurrent command. */
export function listedTerms({ Paths, Methods, Limits, TTL }: ListedShare['terms']): string {
  const limits = quotaText({
    requestsPerSecond: Limits['RequestsPerSecond'],
    requestsMaxBurst: Limits['RequestsMaxBurst'],
    maxConcurrentRequests: Limits['MaxConcurrentRequests'],
  })
  return [Paths, Methods, limits, TTL && 'expires'].join('|')
}

export function problemsOfRecord({ file, addresses, shares, ports }: Applied, open: OpenAccess): StatusProblem[] {
  const again = `isthmus apply ${shellWord(file)}`
  const ended = (what: string, peer: string, command: string, isDenied = false) =>
    localProblem(
      'file-differs',
      `${file} lists ${what}, which has ended and stays closed.`,
      `Remove it from the file${isDenied ? '' : '; listing it again later restores it'}. To restore it now, ${open.peers.has(peer) ? '' : `connect ${peer} again, and `}run: ${command}`,
    )
  const endedShares = Object.entries(shares).filter(([key]) => !isOpenShare(open, key))
  const changed = Object.entries(shares).filter(
    ([key, { stored }]) => stored && isOpenShare(open, key) && stored !== storedTerms(open.shares.get(key)),
  )
  const closedPorts = Object.entries(ports).filter(([target]) => !open.ports.has(target))
  return [
    ...changed.map(([key]) =>
      localProblem(
        'file-differs',
        `The terms of ${key.replace(' ', ' for ')} differ from those in ${file}, which replace them whenever it is applied.`,
        `To keep them, write them into the file. To discard them: ${again}`,
      ),
    ),
    ...endedShares.map(([key, { flags }]) => {
      const { app, caller, peer } = partsOfShareKey(key)
      const command = `isthmus share ${app} --with ${shellWord(caller)} --replace ${flags}`.trim()
      const address = addresses[app]
      return ended(
        `${app} for ${caller}`,
        peer,
        address && !open.apps.has(`${app} ${address.url}`) ? `${command} ${address.flags}` : command,
        open.shares.get(key)?.State === 'denied',
      )
    }),
    ...closedPorts.map(([target, flags]) => ended(`the port for ${target}`, target.split('@')[1]!, `isthmus import ${target} ${flags}`)),
  ]
}

export async function readOpenAccess(client: AgentClient): Promise<OpenAccess> {
  return openAccessOf(await client.json<Status>('GET', statusPath))
}

/** A caller that has read the status passes it, because that takes seconds with many partners. */
export async function fileProblems(client: AgentClient, status?: Status): Promise<StatusProblem[]> {
  const records = await appliedRecords(client)
  if (records.length === 0) return []
  const open = status ? openAccessOf(status) : await readOpenAccess(client)
  // A run in progress records an item before it opens it.
  return records.flatMap(each => problemsOfRecord(each.leaseEndMs > Date.now() ? { ...each, shares: {}, ports: {} } : each, open))
}
