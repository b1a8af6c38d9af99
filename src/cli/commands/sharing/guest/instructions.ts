/** `isthmus guest instructions`: prints the text to send to a guest. */
import { doing } from '../../../../api-client/errors.ts'
import { guestInstructions } from '../../../../wire/sharing/guest-instructions.ts'
import { sharesPath } from '../../../../wire/sharing/shares.ts'
import { say, type AgentCall } from '../../../command.ts'
import { printNotes } from '../../../known-names.ts'
import { readGuests } from './settings.ts'

export async function printInstructions({ client, context, args }: AgentCall): Promise<void> {
  const name = args[0]!.toLowerCase()
  const settings = await readGuests(client, name)
  const roots = await doing('reading the CA', client.call('GET', '/v1/connect/ca/roots', { query: { pem: 'true' } }))
  const hasUrls = settings.Guests.some(each => Object.keys(each.URLs).length > 0)
  const rows = hasUrls ? await doing('listing shares', client.json('GET', sharesPath)) : []
  if (client.wasFiltered) printNotes(context, ['the token may not read all intentions, so calls are missing'])
  const { Text, Notes } = guestInstructions(name, settings, rows, String(roots.body))
  say(context, Text)
  printNotes(context, Notes)
}
