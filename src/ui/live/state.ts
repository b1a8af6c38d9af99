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
/** What a reverse proxy has put before the agent's paths: `/mesh` for a page at `/mesh/ui/`. */
const prefix = location.pathname.endsWith(uiPath) ? location.pathname.slice(0, -uiPath.length) : ''
/** The paths of the API follow it. */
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

/** The secret of the ACL token; empty without one. Two prefixes of one host may lead to different clusters. */
export const token = stored(`isthmus.token${prefix}`)
const partitionInAddress = () => new URLSearchParams(location.hash.replace(/^[^?]*/, '')).get('partition')?.toLowerCase() ?? ''
/** The admin partition that the address of this tab names. Without one, the agent takes that of the token, or its own. */
export const partition = new State(partitionInAddress())
addEventListener('hashchange', () => partition.set(partitionInAddress()))
export const presentScope = (): Scope => ({ token: token.value, partition: partition.value })
/** `light`, `dark`, or empty for the setting of the system. */
export const theme = stored('isthmus.theme')
