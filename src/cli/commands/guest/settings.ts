/**
 * Reads guests (partners that call with client certificates) and their settings from the agent, and writes the settings for
 * `guest configure`.
 */
import { isAbsolute } from 'node:path'
import type { AgentClient } from '../../../api-client/client.ts'
import { doing } from '../../../api-client/errors.ts'
import { UserError } from '../../../lib/user-error.ts'
import { confirmSettingsPath, guestsPath, type GuestList, type GuestView, type SettingsConfirmation } from '../../../wire/guests.ts'
import { printAccess } from '../../access-report.ts'
import { say, type AgentCall } from '../../command.ts'
import { editEntry } from '../../edit-entry.ts'

export interface SettingsFlags {
  domain?: string
  certFile?: string
  keyFile?: string
}

/** The name of the `file-system-certificate` that `--cert-file` writes. */
const certificateName = 'guests'

const stillStored =
  "The settings stay stored. To present the certificate of the cluster's CA instead: isthmus guest configure --cert-file ''"
const notConfirmed =
  'The settings are stored, but a gateway has not confirmed them, so calls of guests may fail there. Take the steps above, and repeat this command.'

export function readGuests(client: AgentClient, name?: string): Promise<GuestList> {
  return doing('reading guests', client.json<GuestList>('GET', guestsPath, { query: name ? { name } : {} }))
}

export async function readGuest({ client, args }: AgentCall): Promise<GuestView> {
  const name = args[0]!.toLowerCase()
  const guest = (await readGuests(client, name)).Guests.find(each => each.Name === name)
  if (guest === undefined) throw new UserError(`There is no guest ${name}; "isthmus guest list" shows the names`)
  return guest
}

/** Runs `guest configure`. Without flags, it only prints the settings. */
export async function configure(call: AgentCall<SettingsFlags>, isQuiet = false): Promise<void> {
  const { client, flags, context } = call
  const { domain, certFile, keyFile } = flags
  if (domain === '') throw new UserError('--domain needs a name, such as partners.example.com')
  if ((certFile || keyFile !== undefined) && ![certFile, keyFile].every(each => isAbsolute(each ?? '')))
    throw new UserError("Give both --cert-file and --key-file, as absolute paths on the gateways' hosts")
  if (certFile) {
    const files = { Certificate: certFile, PrivateKey: keyFile }
    await doing(
      'writing the certificate',
      editEntry(client, 'file-system-certificate', certificateName, () => files),
    )
  }
  const Certificate = certFile && certificateName
  const given = { ...(domain && { Domain: domain.toLowerCase() }), ...(Certificate !== undefined && { Certificate }) }
  const editing = editEntry<{ Guests: object }>(client, 'mesh', 'mesh', ({ Guests }) =>
    Object.keys(given).length === 0 ? undefined : { Guests: { ...Guests, ...given } },
  )
  await doing('configuring guests', editing)
  if (isQuiet) return
  const now = await readGuests(client)
  if (now.Domain === '') return say(context, 'Guests have no domain yet. Set it with: isthmus guest configure --domain DOMAIN')
  say(context, `Domain:       ${now.Domain}\nDNS record:   *.${now.Domain} must lead to ${now.Gateways.join(', ') || 'the mesh gateways'}`)
  say(context, `Certificate:  ${now.Certificate ? `file-system-certificate/${now.Certificate}` : "issued by the cluster's CA"}`)
  if (Object.keys(given).length > 0) await demandConfirmation(call)
}

/** Throws if a gateway has not confirmed the settings, or cannot use the certificate files, which only the gateways can read. */
async function demandConfirmation(call: AgentCall<SettingsFlags>): Promise<void> {
  const { Access, Problems } = await doing('asking the gateways', call.client.json<SettingsConfirmation>('POST', confirmSettingsPath))
  printAccess(call, [Access])
  if (Problems.length > 0) throw new UserError(`${Problems.map(each => each.Text).join('\n')}\n${Problems[0]!.Advice}\n${stillStored}`)
  if (!Access.IsEnforced) throw new UserError(notConfirmed)
}
