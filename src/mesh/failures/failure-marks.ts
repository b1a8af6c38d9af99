/** A mark narrows the reason of a failed call, and so selects a more specific explanation. The failure's detail says the same in words. */
import { earlierOtherListener } from '../../lib/dial/other-listener.ts'

export interface FailureMark {
  /** A key of `markTexts`, or `other-listener` if the app's port is open on another address. A later release may send others. */
  kind: string
  /** The address of the other listener. */
  at?: string | undefined
}

/** The words with which the detail of a marked failure begins. */
export const markTexts = { 'own-gateway': 'own gateway', subset: 'subset', tls: 'a TLS handshake' } as const

/** Returns the mark of a reported failure. A proxy of an earlier release sends none, so its detail is read instead. */
export function markOf({ detail, mark }: { detail: string; mark?: FailureMark | undefined }): FailureMark | undefined {
  if (mark) return mark
  const at = earlierOtherListener(detail)
  if (at) return { kind: 'other-listener', at }
  const [kind] = Object.entries(markTexts).find(([, text]) => detail.startsWith(text)) ?? []
  return kind === undefined ? undefined : { kind }
}
