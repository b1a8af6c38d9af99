/** Says in plain words why calls fail, and what to do. The reasons are those of the access log; a proxy of a later release may send others. */
import { shellWord } from '../../lib/shell-word.ts'
import type { ClosedUpstream } from './closed-upstreams.ts'
import type { Failures } from './rate-sum.ts'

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
}

export function explainFailures({ reason, detail }: Failures, { peer, partition }: Owner = { peer: '' }): Explained {
  // The proxy cannot tell these apart, and neither may its operator.
  if (reason === 'no-endpoint' && partition) {
    const cause = `partition ${partition} does not export the service to this one, or has no instance of it in the mesh (${reason})`
    return { cause, advice: 'Ask its operator to export it, or remove the upstream.' }
  }
  // The gateway of a peer answers alike if it has no instance for a request.
  if (reason === 'app-unreachable' && peer !== '')
    return { cause: `${peer} reaches no app for them (${reason})`, advice: 'Tell its operator; isthmus top there names the cause.' }
  const { cause = 'the proxy fails them', ...rest } = causes.get(reason) ?? {}
  return { ...rest, cause: `${cause} (${detail === '' ? reason : `${reason}, ${detail}`})` }
}

export function explainClosed({ service, peer, reason }: ClosedUpstream): Required<Explained> {
  switch (reason) {
    case 'unknown-peer':
      return { cause: `there is no peering ${peer}`, advice: 'Establish it, or remove the upstream.' }
    case 'peering-down':
      return { cause: `the peering ${peer} is not active`, advice: `See why: isthmus peering read --name ${shellWord(peer)}` }
    case 'not-exported':
      return {
        cause: `${peer} does not export ${service} to this cluster`,
        advice: 'Ask its operator to export it, or remove the upstream.',
      }
    case 'no-sidecar':
      return { cause: `${service} has no sidecar in ${peer}`, advice: 'Tell its operator.' }
    case 'no-address':
      return {
        cause: `${peer} has no mesh gateway, or no sidecar of ${service}`,
        advice: 'Tell its operator; isthmus top there names a missing gateway.',
      }
    case 'unbound':
      return { cause: 'its sidecar cannot bind the port', advice: "The sidecar's log says why; free the port, or register another one." }
  }
}
