/**
 * Hides secrets in an audited value: the secret fields that isthmus defines, and credentials that users put into headers, URLs and
 * free-form settings.
 */
import { isObject } from '../../../lib/shape.ts'

const hidden = '(hidden)'
const secretName = /secret|passw|credential|authorization|cookie|digest|(?:key|token|jwt|jwks|_json|_tpl)$/i
/** Everything below these fields is hidden: values that are added to headers, and arguments of extensions. */
const secretTree = /^(?:add|set|arguments|secretconfig|\w*_headers)$/i
const matchedValue = /^(?:Exact|Prefix|Suffix|Contains|Regex|Value)$/

export function redacted(value: unknown, isSecret = false): unknown {
  if (typeof value === 'string') return isSecret && value !== '' ? hidden : withoutCredentials(value)
  if (Array.isArray(value)) return value.map(each => redacted(each, isSecret))
  if (!isObject(value)) return value
  const matchesSecret = typeof value['Name'] === 'string' && secretName.test(value['Name'])
  const hides = (key: string, each: unknown) =>
    secretTree.test(key) || (!isObject(each) && secretName.test(key)) || (matchesSecret && matchedValue.test(key))
  return Object.fromEntries(Object.entries(value).map(([key, each]) => [key, redacted(each, isSecret || hides(key, each))]))
}

function withoutCredentials(text: string): string {
  if (text.includes('PRIVATE KEY-----')) return hidden
  return /^\w+:\/\//.test(text) ? text.replace(/^(\w+:\/\/)[^/]*@/, `$1${hidden}@`).replace(/\?.*/s, `?${hidden}`) : text
}
