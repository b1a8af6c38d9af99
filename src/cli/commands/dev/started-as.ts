/** How the user started this program: printed commands have to work when they are pasted into the same shell. */
import { basename, delimiter, dirname, relative, sep } from 'node:path'

export function startedAs(script: string, cwd: string, path = ''): string {
  // A local install, or one that npx made; npm puts neither on the PATH of a shell.
  if (dirname(script).endsWith(`node_modules${sep}.bin`)) return 'npx isthmus'
  const near = relative(cwd, script)
  const shown = near.startsWith('..') ? script : near
  const quoted = /^[\w./\\:@+-]+$/.test(shown) ? shown : `"${shown}"`
  if (/\.[cm]?js$/.test(script)) return `node ${quoted}`
  if (path.split(delimiter).includes(dirname(script))) return basename(script)
  return shown === basename(script) ? `./${shown}` : quoted
}
