/**
 * Reads guests (partners that call with client certificates) and their settings from the agent, and writes the settings for
 * `guest configure`.
 */
import { isAbsolute } from 'node:path'
import { adviceOf, advised, isthmus } from '../../../../lib/text/advice.ts'
import type { AgentClient } from '../../../../api-client/client.ts'
import { doing } from '../../../../api-client/errors.ts'
import { UserError } from '../../../../lib/user-error.ts'
import { confirmSettingsPath, guestsPath, type GuestList, type GuestView } from '../../../../wire/sharing/guests.ts'
import { printAccess } from '../../../access-report.ts'
import { say, type AgentCall } from '../../../command.ts'
import { editEntry } from '../../../edit-entry.ts'

export interface SettingsFlags {
  domain?: string
  certFile?: string
  keyFile?: string
}

interface Files {
  Certificate: string
  PrivateKey: string
}

/** Fields of the `mesh` entry's `Guests` and of the `file-system-certificate`, as the HTTP API names them. */
interface Settings {
  guests: { Domain?: string; Certificate?: string }
  files?: Files | undefined
}

/** The name of the `file-system-certificate` that `--cert-file` writes. */
const certificateName = 'guests'

const notConfirmed =
  'The settings are stored, but a gateway has not confirmed them, so calls of guests may fail there. Take the steps above, and repeat this command.'

export function readGuests(client: AgentClient, name?: string): Promise<GuestList> {
  return doing('reading guests', client.json('GET', guestsPath, { query: name ? { name } : {} }))
}

export async function readGuest({ client, args }: AgentCall): Promise<GuestView> {
  const name = args[0]!.toLowerCase()
  const guest = (await readGuests(client, name)).Guests.find(each => each.Name === name)
  if (guest === undefined) throw new UserError(advised`There is no guest ${name}; "${isthmus`guest list`}" shows the names`)
  return guest
}

/** Runs `guest configure`. Without flags, it only prints the settings. */
export async function configure(call: AgentCall<SettingsFlags>, isQuiet = false): Promise<void> {
  const { client, flags, context } = call
  const { domain, certFile, keyFile } = flags
  if (domain === '') throw new UserError('--domain needs a name, such as partners.example.com')
  if ((certFile || keyFile !== undefined) && ![certFile, keyFile].every(each => isAbsolute(each ?? '')))
    throw new UserError("Give both --cert-file and --key-file, as absolute paths on the gateways' hosts")
  const Certificate = certFile && certificateName
  const given = { ...(domain && { Domain: domain.toLowerCase() }), ...(Certificate !== undefined && { Certificate }) }
  const files = certFile ? { Certificate: certFile, PrivateKey: keyFile! } : undefined
  const former = Object.keys(given).length > 0 ? await write(client, { guests: given, files }) : undefined
  if (isQuiet) return
  if (former) await demandConfirmation(call, former)
  const now = await readGuests(client)
  if (now.Domain === '')
    return say(context, `Guests have no domain yet. Set it with: isthmus guest configure --domain DOMAIN${call.sameAgent}`)
  say(context, `Domain:       ${now.Domain}\nDNS record:   *.${now.Domain} must lead to ${now.Gateways.join(', ') || 'the mesh gateways'}`)
  say(context, `Certificate:  ${now.Certificate ? `file-system-certificate/${now.Certificate}` : "issued by the cluster's CA"}`)
}

/** Writes the given fields, and returns the settings that they have replaced. */
async function write(client: AgentClient, { guests, files }: Settings): Promise<Settings> {
  const former: Settings = { guests: {} }
  const editFiles = ({ Certificate, PrivateKey }: Partial<Files>) => {
    if (Certificate && PrivateKey) former.files = { Certificate, PrivateKey }
    return files
  }
  const editMesh = ({ Guests }: { Guests?: Settings['guests'] }) => {
    former.guests = { Certificate: '', ...Guests }
    return { Guests: { ...Guests, ...guests } }
  }
  if (files) await doing('writing the certificate', editEntry<Files>(client, 'file-system-certificate', certificateName, editFiles))
  await doing('configuring guests', editEntry(client, 'mesh', 'mesh', editMesh))
  return former
}

/**
 * Throws if a gateway has not confirmed the settings, or cannot use the certificate files, which only the gateways can read. Unusable
 * settings are replaced by `former`, because they would lock all guests out when a gateway restarts.
 */
async function demandConfirmation(call: AgentCall<SettingsFlags>, former: Settings): Promise<void> {
  const { Access, Problems } = await doing('asking the gateways', call.client.json('POST', confirmSettingsPath))
  printAccess(call, [Access])
  if (Problems.length > 0) {
    await write(call.client, former)
    throw new UserError(
      advised`${Problems.map(each => each.Text).join('\n')}\nThe former settings are stored again.\n${adviceOf(Problems[0]!)}`,
    )
  }
  if (!Access.IsEnforced) throw new UserError(notConfirmed)
}
