/** The agent words its errors and warnings for the command line. A form of the web UI shows them with its own fields in place of the flags. */

const labels = new Map([
  ['--app', 'Address'],
  ['--app-ca', 'Trusted certificates'],
  ['--app-server-name', 'Name to verify'],
  ['--host-header', 'Host header'],
  ['--source-address', 'Source address'],
  ['--path', 'Only these paths'],
  ['--method', 'Only these methods'],
  ['--rate', 'Requests per second'],
  ['--listen', 'Port'],
  ['--allow-origin', 'Web sites that may use it'],
])

/**
 * Matches a whole command, which stays as it is, or a flag. A flag may follow "add:", and may have a placeholder in capitals, a file name,
 * or a value with a digit or a dot.
 */
const commandOrFlag =
  /"[^"\n]* --[^"\n]*"|`[^`]*`|: isthmus .*|^ *isthmus .*|(add: )?(?<!\S)(--[a-z-]+)(?: ([A-Z]{3,}\b|\S+\.pem\b)| (\S*[\d.]\S*\w))?/gm

export function withFieldNames(text: string): string {
  const unmatched = new Set<string>()
  const named = text.replace(commandOrFlag, (found, add: string | undefined, flag: string | undefined, _: string, value?: string) => {
    const label = flag && labels.get(flag)
    if (flag && !label) unmatched.add(flag)
    if (!label) return found
    if (value) return `${add ? 'enter ' : ''}${value} in "${label}"`
    return `${add ? 'fill in ' : ''}"${label}"`
  })
  return unmatched.size === 0 ? named : `${named} (Only the isthmus command has ${[...unmatched].join(' and ')}.)`
}
