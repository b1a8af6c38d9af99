/** A mark narrows the reason of a failed call, and so selects a more specific explanation. The failure's detail says the same in words. */

export interface FailureMark {
  /** A key of `markTexts`, or `other-listener` if the app's port is open on another address. A later release may send others. */
  kind: string
  /** The address of the other listener. */
  at?: string | undefined
}

/** The words with which the detail of a marked failure begins. */
export const markTexts = { 'own-gateway': 'own gateway', subset: 'subset', tls: 'a TLS handshake' } as const
