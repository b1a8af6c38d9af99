/** Values that outlive a component, and settings that the tabs of a browser share. */
import { useLayoutEffect, useReducer } from 'preact/hooks'
import type { Scope } from './feed.ts'

export class State<Value> {
  readonly listeners = new Set<() => void>()
  #value: Value

  constructor(value: Value) {
    this.#value = value
  }

  get value(): Value {
    return this.#value
  }

  set(value: Value): void {
    if (value === this.#value) return
    this.#value = value
    for (const listener of this.listeners) listener()
  }
}

export function useValue<Value>(state: State<Value>): Value {
  const [, update] = useReducer<number, void>(count => count + 1, 0)
  const { value } = state
  useLayoutEffect(() => {
    state.listeners.add(update)
    if (state.value !== value) update()
    return () => void state.listeners.delete(update)
  }, [state])
  return value
}

const { path: uiPath = '/' } = document.documentElement.dataset
/** The path prefix that a reverse proxy adds to the agent's paths, such as `/mesh` for a page at `/mesh/ui/`. */
const prefix = location.pathname.endsWith(uiPath) ? location.pathname.slice(0, -uiPath.length) : ''
/** The base URL to which API paths are appended. */
export const agentUrl = location.origin + prefix

function stored(key: string): State<string> {
  const state = new State('')
  try {
    const read = () => state.set(localStorage.getItem(key) ?? '')
    read()
    addEventListener('storage', read)
    state.listeners.add(() => (state.value ? localStorage.setItem(key, state.value) : localStorage.removeItem(key)))
  } catch {
    // The browser forbids storage: the setting lasts as long as the tab.
  }
  return state
}

/**
 * The ACL token's secret; empty if signed out. The storage key includes the prefix, because prefixes of one host may lead to different
 * clusters.
 */
export const token = stored(`isthmus.token${prefix}`)
const partitionInAddress = () => new URLSearchParams(location.hash.replace(/^[^?]*/, '')).get('partition')?.toLowerCase() ?? ''
/** The admin partition named in this tab's URL. If it is empty, the agent uses the token's partition, or else its own. */
export const partition = new State(partitionInAddress())
addEventListener('hashchange', () => partition.set(partitionInAddress()))
export const presentScope = (): Scope => ({ token: token.value, partition: partition.value })
/** `light`, `dark`, or empty for the setting of the system. */
export const theme = stored('isthmus.theme')
