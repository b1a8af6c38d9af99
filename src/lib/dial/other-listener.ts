/** The note that follows a refused connection if its port is open on another address of the host. */

export function otherListenerNote(at: string): string {
  return `the port is open only on ${at}`
}

export function otherListenerAdvice(at: string): string {
  const address = at.replace(/^\[|\]?:\d+$/g, '')
  const flag =
    address === '::1' ? ' With "sidecar --as" or "run --as", add --source-address ::1; partners then look like local clients.' : ''
  return `If that is the app, let it listen on 127.0.0.1, or register ${address} as its LocalServiceAddress and in its checks.${flag}`
}
