/** Warns of header modifications in a config entry that proxies would ignore. */
import { isObject } from '../../lib/shape.ts'
import { compileHeaderEdit, compileRequestEdit } from '../match/header-edit.ts'
import { hostHeaderMeta, isHostChoice } from '../match/host-rewrite.ts'
import { isHttpLike } from '../config/protocol.ts'
import type { ConfigEntry } from '../config/config-entry.ts'

export function headerNotes(entry: ConfigEntry): string[] {
  const problems: string[] = []
  if (['service-router', 'service-splitter', 'ingress-gateway', 'http-route'].includes(entry.kind)) collect(entry, false, problems)
  const host = entry.kind === 'service-defaults' ? entry.meta?.[hostHeaderMeta] : undefined
  if (entry.kind === 'service-defaults' && host !== undefined) {
    if (!isHostChoice(host)) problems.push(`Meta.${hostHeaderMeta} changes nothing here: write HOST, HOST:PORT or @mesh`)
    else if (!isHttpLike(entry.protocol ?? '')) problems.push(`Meta.${hostHeaderMeta} changes nothing here: it needs an HTTP service`)
  }
  return [...new Set(problems)]
}

/** Finds header modifiers at any depth of an entry, because they can be in routes, splits, services and filters. */
function collect(value: unknown, isResponse: boolean, problems: string[]): void {
  if (Array.isArray(value)) for (const each of value) collect(each, isResponse, problems)
  else if (!isObject(value)) return
  else if ('add' in value || 'set' in value || 'remove' in value) (isResponse ? compileHeaderEdit : compileRequestEdit)(value, problems)
  else
    for (const [key, each] of Object.entries(value)) if (key !== 'meta') collect(each, isResponse || key.startsWith('response'), problems)
}
