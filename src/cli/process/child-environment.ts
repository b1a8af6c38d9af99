/** The environment in which the program of `isthmus run` calls services by name. */
import { existsSync } from 'node:fs'
import { fileURLToPath } from 'node:url'
import { placeOnly } from '../../in-process/inherited-ports.ts'
import { hostPort, type HostPort } from '../../lib/address.ts'
import type { Place } from '../../mesh/mesh-names.ts'
import { names } from '../../mesh/plan/snapshot.ts'

type Environment = Record<string, string | undefined>

/** `https_proxy` stays: the mesh adds TLS itself, so its URLs are http. */
export function proxyEnvironment({ host, port }: HostPort, place: Place, env: Environment): Record<string, string> {
  const url = `http://${hostPort(host, port)}`
  const isMesh = (entry: string) => /^\*$|^\*?\.?(?:virtual\.)?consul\.?$/i.test(entry)
  const bypassed = (env['no_proxy'] || env['NO_PROXY'] || '').split(/[\s,]+/).filter(each => each !== '' && !isMesh(each))
  const noProxy = [...new Set([...bypassed, 'localhost', '127.0.0.1', '::1'])].join(',')
  const added = (name: string, options: string) => ({ [name]: `${env[name] ?? ''} ${options}`.trim() })
  return {
    http_proxy: url,
    HTTP_PROXY: url,
    no_proxy: noProxy,
    NO_PROXY: noProxy,
    ...added('JAVA_TOOL_OPTIONS', `-Dhttp.proxyHost=${host} -Dhttp.proxyPort=${port}`),
    ...added('NODE_OPTIONS', `--require ${JSON.stringify(hookFile())}`),
    ...placeOnly(place),
  }
}

/** From the bundled program, or from dist/src. */
function hookFile(): string | undefined {
  return ['../in-process/', '../../../bin/in-process/']
    .map(folder => fileURLToPath(new URL(`${folder}child-hook.cjs`, import.meta.url)))
    .find(file => existsSync(file))
}

/** `DB_WEST_PORT` for db@west. */
export function portVariable(upstream: string): string {
  const { service, peer, partition } = names.parse(upstream)
  return [service, peer || partition || [], 'port'].flat().join('_').toUpperCase().replaceAll(/\W/g, '_')
}
