/**
 * `isthmus intention suggest`: prints intentions that allow the recorded calls. Notes go to standard error, so that the output can be
 * piped.
 */
import type { Command } from 'commander'
import { doing } from '../../../../api-client/errors.ts'
import { visible } from '../../../../lib/text/escaped-text.ts'
import { loadYaml } from '../../../../lib/text/yaml-on-demand.ts'
import { suggestionsPath } from '../../../../wire/proxies/observed.ts'
import { agentCommand, say } from '../../../command.ts'
import type { CliContext } from '../../../context.ts'

export function registerIntentionSuggest(intention: Command, context: CliContext): void {
  const what = 'Print the intentions that allow the recorded calls, and list plaintext callers'
  const command = agentCommand<{ namespace?: string; denied?: boolean }>(
    intention,
    'suggest',
    what,
    context,
    async ({ client, flags, sameAgent }) => {
      const query = { ...(flags.namespace && { 'k8s-namespace': flags.namespace }), ...(flags.denied && { denied: 'true' }) }
      const { Resources, Entries, Notes } = await doing('reading the calls', client.json('GET', suggestionsPath, { query }))
      // Kubernetes reads YAML 1.1, in which a service with the name "no" needs quotes.
      for (const each of Resources ?? []) context.stdout.write(`---\n${loadYaml().stringify(each, { version: '1.1', lineWidth: 0 })}`)
      if (Entries) say(context, JSON.stringify(Entries, undefined, 2))
      for (const { Text, Next } of Notes) context.stderr.write(`${visible(Text)}\n  next: ${visible(Next)}\n`)
      if ((Resources ?? Entries)?.length) return
      const hint = Resources
        ? 'Calls are recorded once both pods have a sidecar.'
        : `Calls are recorded unless ACLs are off; to begin: isthmus acl mode report${sameAgent}`
      context.stderr.write(`No recorded call needs an intention. ${hint}\n`)
    },
  )
  // Here --namespace is a Kubernetes namespace. Other commands hide this flag, and accept it only for compatibility with Consul.
  const namespace = command.options.find(({ long }) => long === '--namespace')!
  namespace.hideHelp(false).argParser(text => text).description = 'only calls to pods of this Kubernetes namespace'
  command.option('--denied', 'also calls that were denied because no intention allows them')
}
