/**
 * Compiles the header changes of routes and splits (Add, Set, Remove). Headers for framing, connection and identity cannot be changed, and
 * values that would break a header line are ignored; both are reported. The Host header of a request is handled separately
 * (host-rewrite.ts).
 */
import type { HeaderModifiers } from '../config/entry-members.ts'
import type { RouteFacts } from './http-facts.ts'
import { isHostHeader } from './host-rewrite.ts'
import { byteString } from './path.ts'
import { headerToken, isEditable } from '../config/header-names.ts'

/** The head of a message whose headers can be changed. */
export interface EditableHead {
  /** Removes all fields of this lower-case name. */
  remove(name: string): void
  append(name: string, value: string): void
}

export interface EditableRequest extends EditableHead, RouteFacts {
  /** Value of the Upgrade header; HTTP/1.1 only. */
  readonly upgrade?: string | undefined
  get(name: string): string | undefined
  retarget(target: string): void
}

export interface HeaderEdit {
  /** Headers to remove before any is added: the names from `Remove` and from `Set`. */
  remove: readonly string[]
  /** Headers to add, as a flat list: name, value, name, value… */
  append: readonly string[]
  /** Set if a value contains Envoy's variable for the client's address. */
  namesClient?: true
  /**
   * The new Host of a request. `applyHeaderEdit` does not apply it: the caller must rewrite the Host, and restore the original host in the
   * response.
   */
  host?: string
}

// oxlint-disable-next-line no-control-regex
const unfit = /[\0-\x08\x0a-\x1f\x7f]/

/** Whitespace around a value is not part of it (RFC 9110, 5.5), and HTTP/2 refuses it. */
const blanks = /^[ \t]+|[ \t]+$/g

/** The only Envoy variable that is expanded, under either of its names. */
const clientVariable = /%DOWNSTREAM_(?:DIRECT_)?REMOTE_ADDRESS_WITHOUT_PORT%/g
const anyVariable = /%[A-Z][A-Z_]{2,}(?:\([^)]*\))?%/

/** Returns the Host that request modifiers set, if it is valid. A request has only one Host, so `Add` acts like `Set`. */
export function hostSetBy(modifiers: HeaderModifiers | undefined): string | undefined {
  const fields = Object.entries({ ...modifiers?.add, ...modifiers?.set })
  const host = fields.findLast(([name]) => name.toLowerCase() === 'host')?.[1].trim()
  return host !== undefined && isHostHeader(host) ? host : undefined
}

/** Like `compileHeaderEdit`, but for a request, so the Host may be set as well. */
export function compileRequestEdit(modifiers: HeaderModifiers | undefined, problems: string[]): HeaderEdit | undefined {
  const host = hostSetBy(modifiers)
  const others = (fields: Record<string, string> = {}) =>
    Object.fromEntries(
      Object.entries(fields).filter(([name, value]) => {
        if (name.toLowerCase() !== 'host') return true
        if (!isHostHeader(value.trim()))
          problems.push(`the header "Host" is not changed: ${JSON.stringify(value)} is not HOST or HOST:PORT`)
        return false
      }),
    )
  const edit = compileHeaderEdit({ ...modifiers, add: others(modifiers?.add), set: others(modifiers?.set) }, problems)
  return host === undefined ? edit : { remove: [], append: [], ...edit, host }
}

/** Returns undefined if the modifiers change nothing. Ignored changes are added to `problems`. */
export function compileHeaderEdit(modifiers: HeaderModifiers | undefined, problems: string[]): HeaderEdit | undefined {
  const { add = {}, set = {}, remove = [] } = modifiers ?? {}
  const may = (given: string, value = ''): boolean => {
    const name = given.toLowerCase()
    if (isEditable(name) && !unfit.test(value)) return true
    problems.push(
      `the header ${JSON.stringify(given)} is not changed: ${headerToken.test(name) && !isEditable(name) ? 'routes cannot modify it' : 'it is not a valid header'}`,
    )
    return false
  }
  const added = Object.entries(add).filter(([name, value]) => may(name, value))
  const setAnew = Object.entries(set).filter(([name, value]) => may(name, value))
  const names = [...remove.filter(name => may(name)), ...setAnew.map(([name]) => name)].map(name => name.toLowerCase())
  // Consul has Envoy apply `Add` before `Set`, so if a header is in both, only the `Set` value remains.
  const overwritten = new Set(setAnew.map(([name]) => name.toLowerCase()))
  const kept = added.filter(([name]) => !overwritten.has(name.toLowerCase()))
  const append = [...kept, ...setAnew].flatMap(([name, value]) => [name.toLowerCase(), byteString(value.replaceAll(blanks, ''))])
  for (const [name, value] of [...kept, ...setAnew]) {
    const [unknown] = anyVariable.exec(value.replaceAll(clientVariable, '')) ?? []
    if (unknown) problems.push(`${unknown} in the header ${JSON.stringify(name)} is not expanded: it is sent literally`)
  }
  const namesClient = append.some(each => each.search(clientVariable) >= 0)
  return names.length + append.length === 0 ? undefined : { remove: [...new Set(names)], append, ...(namesClient && { namesClient }) }
}

/** Without `clientAddress`, the variable for the client's address is left unexpanded. */
export function applyHeaderEdit(edit: HeaderEdit, head: EditableHead, clientAddress?: string): void {
  for (const name of edit.remove) head.remove(name)
  for (let i = 0; i < edit.append.length; i += 2) {
    const value = edit.append[i + 1]!
    head.append(edit.append[i]!, edit.namesClient && clientAddress !== undefined ? value.replaceAll(clientVariable, clientAddress) : value)
  }
}
