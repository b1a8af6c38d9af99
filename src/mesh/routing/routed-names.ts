/** Reads from the routing entries alone where calls may go, without compiling a discovery chain. */
import type { EntryOf } from '../config/config-entry.ts'

export const chainKinds = ['service-router', 'service-splitter', 'service-resolver'] as const

/** Returns the services that the entry sends calls to. */
export function namesIn(entry: EntryOf<(typeof chainKinds)[number]>): string[] {
  switch (entry.kind) {
    case 'service-router':
      return (entry.routes ?? []).flatMap(({ destination }) => destination?.service || [])
    case 'service-splitter':
      return (entry.splits ?? []).flatMap(({ service }) => service || [])
    case 'service-resolver': {
      const sections = Object.values(entry.failover ?? {})
      const targets = [entry.redirect, ...sections, ...sections.flatMap(({ targets = [] }) => targets)]
      return targets.flatMap(target => target?.service || [])
    }
  }
}
