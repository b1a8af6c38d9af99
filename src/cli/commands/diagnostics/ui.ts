/**
 * `isthmus ui`: prints a link that signs in to the web UI. Links stay in terminals and in the browser's history, so the link has a short-lived
 * token, which the page replaces at once (ui/forms/sign-in.tsx).
 */
import type { Command } from 'commander'
import { doing } from '../../../api-client/errors.ts'
import { isLoopbackHost, hostOfUrl } from '../../../lib/net/address.ts'
import { UserError } from '../../../lib/user-error.ts'
import { agentCommand, say } from '../../command.ts'
import type { CliContext } from '../../context.ts'
import { printNotes } from '../../known-names.ts'

export function registerUi(program: Command, context: CliContext): void {
  agentCommand(program, 'ui', 'Print a link that signs in to the web UI', context, async ({ client }) => {
    const { location } = (await doing('finding the web UI', client.request('GET', '/', {}, [302, 404]))).headers
    if (location === undefined) throw new UserError('this agent does not serve the web UI; restart it with --ui')
    if (client.address.startsWith('unix:')) throw new UserError('a browser cannot open a unix socket; give --http-addr HOST:PORT')
    const url = new URL(location, client.address)
    // The status 401 means that ACLs are off.
    const link = await doing(`creating a link to ${url.href}`, client.call('POST', '/v1/acl/sign-in-link', {}, [401]))
    if (link.status === 401) return say(context, url.href)
    say(context, `${url.href}#/?sign-in=${client.parse(link.body).SecretID}`)
    printNotes(context, [
      'the link works once, within 10 minutes, and signs in with your permissions for up to 12 hours',
      ...(isLoopbackHost(hostOfUrl(url.href)) ? [`from another computer, first run: ssh -L ${url.port}:${url.host} THIS_HOST`] : []),
    ])
  })
}
