/** Adds connection flags such as --http-addr to the `isthmus` commands in a message, so that the user can paste and run them. */

/** The commands that advice means for the same agent. Others, such as `check` and `services`, are advised for other clusters and hosts. */
const commands = [
  'sidecar|gateway|share|unshare|remove-app|import|unimport|evict|force-leave|members|audit|invite(?= [a-z\\d])|accept',
  'peering (?:read|establish|offboard|update|forget-copy|generate-token(?= --name))',
  '(?:guest|config|snapshot|join-token|connect ca|acl token|operator autopilot|operator key) [a-z-]+',
  'intention create|acl (?:mode|report|set-agent-token)|(?<=See why: isthmus )why',
]
const commandInText = new RegExp(String.raw`\bisthmus (?:${commands.join('|')})\b`, 'g')

/**
 * `command` has the words of the command with which the advice ends (lib/text/advice.ts). Warnings, problems, the steps of `why` and earlier
 * releases send none, so their text is searched for commands, up to its first JSON object, which is a config entry.
 */
export function withFlags(advice: string, flags: string, command?: readonly string[]): string {
  if (command) return `${advice}${flags}`
  return advice.replace(/^.*?(?=\{"|$)/s, head => head.replace(commandInText, found => `${found}${flags}`))
}
