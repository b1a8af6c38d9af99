/** Units do not inherit the shell's variables, so the first `isthmus up` stores those for an egress proxy and for CAs. */
import { readFileSync, statSync } from 'node:fs'
import { resolve } from 'node:path'
import { certificateBlocks } from '../../../lib/tls/pem.ts'
import type { CliContext } from '../../context.ts'
import type { Host } from './host.ts'
import { isHidden } from './installation.ts'

const names = /^(?:(?:isthmus_https|https?|all|no)_proxy|SSL_CERT_(?:FILE|DIR)|NODE_EXTRA_CA_CERTS)$/i
const caFileVariables = new Set(['SSL_CERT_FILE', 'NODE_EXTRA_CA_CERTS'])

export function networkVariables(env: CliContext['env']): [name: string, value: string][] {
  return Object.entries(env).flatMap(([name, value]): [string, string][] => (value && names.test(name) ? [[name, value]] : []))
}

/** Returns the contents of the units' `environment` file and of the files that it names, by their names in the data directory. */
export function environmentFiles(host: Host, env: CliContext['env']): Record<string, string> & { environment: string } {
  if (host.exists) return { environment: host.read('environment') }
  const copies: Record<string, string> = {}
  const readablePath = (name: string, path: string) => {
    const stats = statSync(path, { throwIfNoEntry: false })
    if (!stats?.isFile() || (!isHidden(path) && (stats.mode & 0o004) !== 0)) return path
    // Only the certificates are copied, because all users can read the copy.
    copies[`authorities/${name}.pem`] = certificateBlocks(readFileSync(path, 'utf8')).join('\n')
    return host.path(`authorities/${name}.pem`)
  }
  const lines = networkVariables(env).map(
    ([name, value]) => `${name}=${JSON.stringify(caFileVariables.has(name) ? readablePath(name, resolve(value)) : value)}\n`,
  )
  return { ...copies, environment: lines.join('') }
}

/** Returns a warning if the shell has variables that the units lack. */
export function ignoredVariables(host: Host, env: CliContext['env']): string[] {
  const stored = `\n${host.read('environment')}`
  const missing = networkVariables(env).flatMap(([name]) => (stored.includes(`\n${name}=`) ? [] : name))
  if (!host.exists || missing.length === 0) return []
  return [`the units run without ${missing.join(', ')}. If they need that, edit ${host.path('environment')}, and repeat "isthmus up"`]
}

/** Returns a further line for a failed connection, if sudo may have dropped the settings of an egress proxy. */
export function sudoAdvice(env: CliContext['env']): string {
  if (!env['SUDO_USER'] || networkVariables(env).some(([name]) => /https_proxy/i.test(name))) return ''
  return '\nsudo drops the variables of a proxy. If this network needs one: sudo HTTPS_PROXY=URL isthmus up …'
}
