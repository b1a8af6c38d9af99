/** Formats names and numbers, and makes invisible characters in users' text visible. */
import { Fragment, options } from 'preact'
import type { ServiceName } from '../mesh/explain/why-report.ts'

/** Control characters other than tabs and line breaks, bidirectional text controls, and zero-width spaces. */
const invisible = /[\0-\x08\x0b\x0c\x0e-\x1f\x7f-\x9f\p{Bidi_Control}\u200b\u2028\u2029\u2060\ufeff]/gu

export function visible(text: string): string {
  return text.replace(invisible, char => `‹U+${char.charCodeAt(0).toString(16).toUpperCase().padStart(4, '0')}›`)
}

/** Applies `visible` to all text that is rendered, so that no page can forget it. Values of form fields stay as they are. */
export function showInvisibleCharacters(): void {
  const shownChild = (child: unknown): unknown =>
    typeof child === 'string' ? visible(child) : Array.isArray(child) ? child.map(shownChild) : child
  const next = options.vnode?.bind(options)
  options.vnode = vnode => {
    const props = vnode.props as { children?: unknown }
    if ((typeof vnode.type === 'string' || vnode.type === Fragment) && props.children) props.children = shownChild(props.children)
    next?.(vnode)
  }
}

/** Formats a service name in the syntax that `isthmus why` accepts. */
export const nameText = ({ service, peer, partition }: ServiceName) =>
  peer ? `${service}@${peer}` : partition ? `${partition}/default/${service}` : service

export function parseName(text: string): ServiceName {
  const [, partition, service] = /^([a-z0-9-]+)\/default\/([^@]+)$/i.exec(text) ?? []
  if (partition && service) return { service, peer: '', partition: partition.toLowerCase() }
  const at = text.lastIndexOf('@')
  return at < 1 ? { service: text, peer: '' } : { service: text.slice(0, at), peer: text.slice(at + 1) }
}

export const isSame = (a = '', b = '') => a.toLowerCase() === b.toLowerCase()
export const isSameService = (a: ServiceName | undefined, b: ServiceName) =>
  a !== undefined && isSame(a.service, b.service) && a.peer === b.peer && isSame(a.partition, b.partition)
export const number = (value: number) => value.toLocaleString('en')
export const counted = (count: number, one: string, many = `${one}s`) => `${number(count)} ${count === 1 ? one : many}`
export const rate = (perSecond: number) => `${perSecond > 0 && perSecond < 10 ? perSecond.toFixed(1) : number(Math.round(perSecond))}/s`
export const messageOf = (error: unknown) => (error instanceof Error ? error.message : String(error))
export const words = (text: string) => text.split(/[\s,]+/).filter(Boolean)

/** Turns a code such as `gateway-down` or `ACTIVE` into a label: "Gateway down", "Active". */
export const label = (code: string) => code.charAt(0).toUpperCase() + code.slice(1).toLowerCase().replaceAll('-', ' ')

export const isEdgeKind = (kind: string) => kind === 'api-gateway' || kind === 'ingress-gateway'
export const gatewayLabel = (kind: string) => label(kind).replace('Api', 'API')

export function duration(ms: number | null | undefined): string {
  if (ms === null || ms === undefined) return '–'
  const units = [
    [86_400_000, 'd'],
    [3_600_000, 'h'],
    [60_000, 'min'],
  ] as const
  const [size, unit] = units.find(([each]) => ms >= 2 * each) ?? (ms >= 1000 ? [1000, 's'] : [1, 'ms'])
  return `${(ms / size).toFixed(ms < 10 * size ? 1 : 0)} ${unit}`
}

/** Formats a date. The API uses Go's zero time for stream events that have not happened yet, which is shown as "Never". */
export function date(text: string | null | undefined): string {
  return text && !text.startsWith('0001-')
    ? new Date(text).toLocaleString(undefined, { dateStyle: 'medium', timeStyle: 'medium' })
    : 'Never'
}
