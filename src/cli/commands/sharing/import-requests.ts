/** The requests and the output that `isthmus import` and `isthmus unimport` have in common. */
import type { AgentClient } from '../../../api-client/client.ts'
import { doing, responseOf } from '../../../api-client/errors.ts'
import { decode } from '../../../lib/shape.ts'
import { UserError } from '../../../lib/user-error.ts'
import { ImportedServices } from '../../../mesh/config/imported-services.ts'
import type { ImportResult } from '../../../wire/sharing/import-requests.ts'
import { importsPath } from '../../../wire/sharing/imports.ts'
import { printAccess } from '../../access-report.ts'
import { say, type AgentCall } from '../../command.ts'
import { printNotes } from '../../known-names.ts'

export interface ImportFlags {
  for?: string[]
  host?: string[]
  listen?: string
  allowOrigin?: string[]
  allowFormPost?: string[]
  allPeers?: boolean
  peer?: string[]
  dryRun?: boolean
  format: string
}

export const unconfirmedText =
  'The change is stored, but a proxy named above has not confirmed it, so its calls may still pass. Stop that proxy.'

export function namedServices(args: readonly string[]): string[] {
  return args.flatMap(each => each.split(','))
}

export async function requestImports(
  { client, flags, args }: AgentCall<ImportFlags>,
  method: 'PUT' | 'DELETE',
  more: object,
): Promise<ImportResult> {
  const body = { Services: namedServices(args), Callers: flags.for, Hosts: flags.host, DryRun: flags.dryRun, ...more }
  try {
    return await doing(method === 'PUT' ? 'importing' : 'unimporting', client.json(method, importsPath, { body }))
  } catch (error) {
    const response = responseOf(error)
    // A refusal of the operation needs no prefix, because it says what was not changed.
    throw response?.status === 400 ? response : error
  }
}

export function printImportResult(
  call: AgentCall<ImportFlags>,
  { Diff, Changes, Warnings, Access }: ImportResult,
  ifUnchanged: string,
): void {
  const { flags, context } = call
  if (flags.format === 'json') say(context, JSON.stringify({ Diff, Changes }))
  else say(context, Diff.length === 0 ? ifUnchanged : [...Diff, ...(flags.dryRun ? ['Dry run: nothing was changed.'] : [])].join('\n'))
  printNotes(context, Warnings)
  if (Access) printAccess(call, [Access])
}

export async function readImportEntries(client: AgentClient): Promise<ImportedServices[]> {
  const listed = await doing('reading the imports', client.json('GET', '/v1/config/imported-services'))
  return listed.map(json => {
    const decoded = decode(ImportedServices, json, { ignores: () => true })
    if (!decoded.ok) throw new UserError('Cannot read the imports; use the program of the same release as the agent')
    return decoded.value
  })
}
