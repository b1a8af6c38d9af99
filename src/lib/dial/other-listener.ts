/** The note that follows a refused connection if its port is open on another address of the host. */

export function otherListenerNote(at: string): string {
  return `the port is open only on ${at}`
}

/** Extracts the address from the note. Use this only for an earlier release, which reports no field with it. */
export function earlierOtherListener(text: string): string | undefined {
  return /the port is open only on ([\d.]+:\d+|\[[\da-f:]+\]:\d+)/.exec(text)?.[1]
}

export function otherListenerAdvice(at: string): string {
  return `If that is the app, let it listen on 127.0.0.1, or register ${at.replace(/^\[|\]?:\d+$/g, '')} as its LocalServiceAddress and in its checks. A sidecar with a source address needs IPv4.`
}
