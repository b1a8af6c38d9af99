/** Reads agent settings from the environment. ISTHMUS_AGENT_<KEY> sets a scalar, and nested keys are joined by one underscore. */
import { parseYaml } from '../../lib/text/yaml-on-demand.ts'
import { withTypedText, type Readings } from '../../lib/typed-text.ts'
import { FileConfig } from './schema.ts'
import { UnservedConfig } from './unserved.ts'

const environmentPrefix = 'ISTHMUS_AGENT_'
/** Variables whose value is a comma-separated list of addresses. */
const lists: ReadonlySet<string> = new Set(['RETRY_JOIN', 'START_JOIN', 'RECURSORS', 'STORE_ETCD_ENDPOINTS'])
/** Variables that are not parsed as YAML, so that a password may have any characters. */
const texts: ReadonlySet<string> = new Set(['STORE_ETCD_USERNAME', 'STORE_ETCD_PASSWORD'])
/** Configuration blocks whose keys can be set through the environment. */
const blocks = [['PORTS'], ['ADDRESSES'], ['PEERING'], ['CONNECT'], ['DNS_CONFIG'], ['HTTP_CONFIG'], ['STORE', 'ETCD']]

/** Values are parsed as YAML, so `true` becomes a boolean and `8500` a number, unless the setting is text. */
export function environmentFragment(env: Record<string, string | undefined>): Record<string, unknown> {
  const readings = { value: fragmentOf(env, 'value'), texts: fragmentOf(env, 'texts') }
  return withTypedText(readings, FileConfig, UnservedConfig) as Record<string, unknown>
}

function fragmentOf(env: Record<string, string | undefined>, reading: keyof Readings): Record<string, unknown> {
  const fragment: Record<string, unknown> = {}
  for (const [name, text] of Object.entries(env)) {
    if (!name.startsWith(environmentPrefix) || text === undefined || isServiceLink(name, env)) continue
    const key = name.slice(environmentPrefix.length)
    const block = blocks.find(each => key.startsWith(`${each.join('_')}_`)) ?? []
    let parent = fragment
    for (const each of block) parent = (parent[each.toLowerCase()] ??= {}) as Record<string, unknown>
    const isList = lists.has(key) && !text.startsWith('[')
    parent[key.slice(block.join('_').length).replace(/^_/, '').toLowerCase()] = isList
      ? text.split(/[\s,]+/).filter(Boolean)
      : texts.has(key)
        ? text
        : valueOf(text, reading)
  }
  return fragment
}

/**
 * Whether Kubernetes set this variable. It adds such variables to every pod for each Service of the namespace, such as one named
 * isthmus-agent.
 */
function isServiceLink(name: string, env: Record<string, string | undefined>): boolean {
  const suffixes = name.matchAll(/_(?=(SERVICE_HOST|SERVICE_PORT(_\w+)?|PORT(_\d+_(TCP|UDP|SCTP)(_PROTO|_PORT|_ADDR)?)?)$)/g)
  return [...suffixes].some(({ index }) => env[`${name.slice(0, index)}_SERVICE_HOST`] !== undefined)
}

/** A value that is not valid YAML, such as `@FILE`, is used as a plain string. */
function valueOf(text: string, reading: keyof Readings): unknown {
  try {
    return parseYaml(text)[0]?.[reading] ?? null
  } catch {
    return text
  }
}
