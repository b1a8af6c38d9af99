/** Works out how the user invoked this program, such as `npx isthmus`, so that printed commands work when pasted into the same shell. */
import { existsSync, realpathSync } from 'node:fs'
import { basename, delimiter, dirname, join, relative, sep } from 'node:path'
import { standaloneInstallation } from '../../../lib/host/standalone.ts'

export function ownCommand(path = ''): string {
  const wrapper = standaloneInstallation()?.command
  const candidates = path.split(delimiter).map(directory => join(directory, 'isthmus'))
  const found = candidates.find(existsSync)
  if (found && realpathSync(found) === wrapper) return 'isthmus'
  return startedAs(wrapper ?? process.argv[1] ?? 'isthmus', process.cwd(), path)
}

export function startedAs(script: string, cwd: string, path = ''): string {
  // The script is a local install or was fetched by npx. In both cases, it is not on the shell's PATH.
  if (dirname(script).endsWith(`node_modules${sep}.bin`)) return 'npx isthmus'
  const near = relative(cwd, script)
  const shown = near.startsWith('..') ? script : near
  const quoted = /^[\w./\\:@+-]+$/.test(shown) ? shown : `"${shown}"`
  if (/\.[cm]?js$/.test(script)) return `node ${quoted}`
  if (path.split(delimiter).includes(dirname(script))) return basename(script)
  return shown === basename(script) ? `./${shown}` : quoted
}
