/** The paths of Node, of the program and of system tools, for processes that start later. */
import { createHash } from 'node:crypto'
import { existsSync, readFileSync, realpathSync } from 'node:fs'
import { delimiter, dirname, isAbsolute, join } from 'node:path'

/** The environment for tools such as `useradd` and `nft`, which a user's PATH may lack. */
export const toolEnvironment = { PATH: `${process.env['PATH']}:/usr/sbin:/sbin` }

export function programPath(): string {
  return realpathSync(process.argv[1]!)
}

export function digest(content: string | Buffer): string {
  return createHash('sha256').update(content).digest('base64url')
}

/** Identifies the release that is installed at `program`. */
export function programDigest(program: string): string {
  return digest(readFileSync(join(dirname(program), 'program', 'agent.cjs')))
}

/** True for a path in a home or temporary directory. The units' protections hide these, and links there may end with the shell. */
export const isHidden = (path: string) => /^\/(?:home|root|run\/user|tmp|var\/tmp)\//.test(path)

/** Prefers a link to this Node, because snap and Homebrew delete the directory of a version at an update. `former` is tried first. */
export function nodePath(former = ''): string {
  const { execPath, argv0, env } = process
  const searched = (env['PATH'] ?? '').split(delimiter).map(each => join(each, 'node'))
  const links = [former, argv0, execPath.replace(/\/\d+\//, '/current/'), ...searched]
  const isLasting = (path: string) => isAbsolute(path) && path !== execPath && !isHidden(path) && !isHidden(execPath)
  return links.find(path => isLasting(path) && existsSync(path) && realpathSync(path) === execPath) ?? execPath
}
