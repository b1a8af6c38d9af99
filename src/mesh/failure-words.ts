/** Says in plain words why calls fail, and what to do. The reasons are those of the access log; a proxy of a later release may send others. */

export interface Explained {
  /** The end of a sentence. */
  cause: string
  /** Undefined where `why` says more. */
  advice?: string
}

const checkNetwork = 'Check that it runs, and that the network lets the caller reach this address.'
const checkCertificates = 'Check the token and the clock of both proxies.'

const causes = new Map<string, Explained>([
  ['gateway-unreachable', { cause: 'the mesh gateway cannot be reached', advice: checkNetwork }],
  ['endpoint-unreachable', { cause: 'no sidecar of the service can be reached', advice: checkNetwork }],
  [
    'app-unreachable',
    { cause: 'its sidecar cannot connect to the app', advice: 'Start the app, or correct the port of its registration.' },
  ],
  ['no-endpoint', { cause: 'the service has no instance in the mesh' }],
  ['no-gateway', { cause: 'a partition on the way has no mesh gateway' }],
  ['no-healthy-endpoint', { cause: 'no instance or gateway is healthy' }],
  ['certificate-expired', { cause: 'a certificate has expired', advice: checkCertificates }],
  ['certificate-not-yet-valid', { cause: 'a certificate is not valid yet', advice: checkCertificates }],
  ['wrong-identity', { cause: 'the certificate of the other end is not accepted' }],
  ['no-route', { cause: 'no route matches' }],
  ['token-needed', { cause: 'they lack the token that a rule of the gateway asks for' }],
  ['timeout', { cause: 'a time limit is reached', advice: 'Look at the called app, or raise the timeout.' }],
  [
    'overflow',
    { cause: 'a limit of the circuit breaker is reached', advice: 'Look at the called app, or raise the limits of the upstream.' },
  ],
  ['upstream-reset', { cause: 'the other end breaks off' }],
  ['client-abort', { cause: 'the caller gives up before the response' }],
])

/** The peer, or the other partition, that has the called service. */
export interface Owner {
  peer: string
  partition?: string | undefined
  throughGateways?: boolean | undefined
}

export function ownerName({ peer, partition }: Owner): string {
  return partition ? `partition ${partition}` : `peer ${peer}`
}

export function explainFailures({ reason, detail }: { reason: string; detail: string }, owner: Owner = { peer: '' }): Explained {
  const { peer, partition, throughGateways } = owner
  const code = `(${detail === '' ? reason : `${reason}, ${detail}`})`
  // The proxy cannot tell these apart.
  if (reason === 'no-endpoint' && partition) {
    const cause = `partition ${partition} does not export the service to this one, or has no instance of it in the mesh ${code}`
    return { cause, advice: 'Ask its operator to export it, or remove the upstream.' }
  }
  if (reason === 'unreachable-target' && peer !== '')
    return { cause: `${peer} does not export the service, or has no mesh gateway or no sidecar for it (${reason})` }
  // The gateway of a peer answers alike if it has no instance for a request.
  if (reason === 'app-unreachable' && peer !== '')
    return { cause: `${peer} reaches no app for them (${reason})`, advice: 'Tell its operator; isthmus top there names the cause.' }
  if (reason === 'endpoint-unreachable' && (peer !== '' || throughGateways)) {
    const advice = `Ask the operator of ${ownerName(owner)} to check the hosts of the service, and then the gateways.`
    return { cause: `the mesh gateway accepts connections, but no sidecar of the service answers through it ${code}`, advice }
  }
  const { cause = 'the proxy fails them', ...rest } = causes.get(reason) ?? {}
  return { ...rest, cause: `${cause} ${code}` }
}

/** Above these shares of its calls, an upstream is a problem in the traffic summary, and a warning in the log of its proxy. */
export const faultShares = { errorShare: 0.05, unansweredShare: 0.5 } as const
