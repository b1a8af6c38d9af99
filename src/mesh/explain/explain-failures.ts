/**
 * Explains why calls fail and what to do. It refines the default texts of failure-reasons.ts by the failure's mark, its error code and the service's
 * owner.
 */
import { type FailureMark, markTexts } from '../failures/failure-marks.ts'
import { advised, isthmus } from '../../lib/text/advice.ts'
import { isTlsError } from '../../lib/dial/tls-fault.ts'
import { otherListenerAdvice } from '../../lib/dial/other-listener.ts'
import { checkNetwork, failureReasons, type Explained, type FailureReason } from '../failures/failure-reasons.ts'

/** A proxy without file descriptors is itself at fault, whichever upstream it was dialing. */
export const noDescriptors = {
  codes: /\bE[MN]FILE\b/,
  cause: 'the proxy has no file descriptor left',
  advice: 'Raise its limit (LimitNOFILE of systemd, ulimit -n), or look for a client that keeps opening connections.',
} as const

interface Failure {
  reason: string
  detail: string
  mark?: FailureMark | undefined
}

/** Reduces a failure for a reader who may not see the addresses and identities of instances. */
export function publicFailure({ reason, detail, mark }: Failure): Failure {
  if (reason === 'timeout' || reason === 'protocol-mismatch') return { reason, detail, mark }
  const [kind, text = ''] = Object.entries(markTexts).find(([each]) => each === mark?.kind) ?? []
  return { reason, detail: text, mark: kind === undefined ? undefined : { kind } }
}

/** Explanations for an upstream that is called through a mesh gateway of the caller's own cluster or partition. */
const ownGatewayCauses: ReadonlyMap<string, Explained> = new Map<FailureReason, Explained>([
  [
    'no-gateway',
    {
      cause: 'they need a local mesh gateway, and none is registered',
      advice: advised`Start one: ${isthmus`gateway --address HOST:PORT`}`,
    },
  ],
  ['gateway-unreachable', { cause: 'the local mesh gateway cannot be reached', advice: checkNetwork }],
  [
    'endpoint-unreachable',
    {
      cause: 'the local mesh gateway accepts connections, but it does not reach the remote gateway, or that one reaches no sidecar',
      advice: 'Read the log of the local gateway: it names each address that it cannot reach. If it names none, ask the remote operator.',
    },
  ],
])

const subsetCauses: ReadonlyMap<string, Explained> = new Map<FailureReason, Explained>([
  [
    'no-endpoint',
    { cause: 'no instance in the mesh matches the subset', advice: 'Compare its Filter in the service-resolver with the sidecars.' },
  ],
  ['no-healthy-endpoint', { cause: 'no instance of the subset is healthy, or no gateway before it' }],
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

export function explainFailures({ reason, detail, mark }: Failure, owner: Owner = { peer: '' }): Explained {
  const { peer, partition, throughGateways } = owner
  const code = `(${detail === '' ? reason : `${reason}, ${detail}`})`
  if (noDescriptors.codes.test(detail)) return { cause: `${noDescriptors.cause} ${code}`, advice: noDescriptors.advice }
  const elsewhere = reason === 'app-unreachable' && mark?.kind === 'other-listener' && mark.at
  if (elsewhere) return { cause: `its sidecar cannot connect to the app ${code}`, advice: otherListenerAdvice(elsewhere) }
  if (reason === 'app-unreachable' && isTlsError(detail))
    return {
      cause: `its sidecar cannot connect to the app by TLS ${code}`,
      advice: "The sidecar's log has the reason.",
    }
  if (reason === 'protocol-mismatch' && mark?.kind === 'tls')
    return {
      cause: `the caller speaks TLS, but the service is configured as HTTP ${code}`,
      advice:
        'Call it with http://, which the mesh encrypts. If the app itself serves TLS, its owner sets Protocol = "tcp" in its service-defaults.',
    }
  if (reason === 'gateway-unreachable' && /UNABLE_TO_(?:GET_ISSUER|VERIFY)|SELF_SIGNED|WRONG_VERSION_NUMBER/.test(detail))
    return {
      cause: `the certificate at the mesh gateway is not one of the service: TLS inspection answers in its place, or its roots have changed ${code}`,
      advice: "isthmus check names the issuer. Exempt the gateway's address from TLS inspection.",
    }
  if (reason === 'endpoint-unreachable' && /UNABLE_TO_(?:GET_ISSUER|VERIFY)|SELF_SIGNED|ALTNAME_INVALID/.test(detail))
    return {
      cause: `the server's certificate is not accepted ${code}`,
      advice: 'Its proxy may lack the current root: see its log. For a terminating gateway, check CAFile and SNI.',
    }
  // The proxy cannot tell a missing export from a service without instances.
  if (reason === 'no-endpoint' && partition) {
    const cause = `partition ${partition} does not export the service to this one, or has no instance of it in the mesh ${code}`
    return { cause, advice: 'Ask its operator to export it, or remove the upstream.' }
  }
  if (reason === 'unreachable-target' && peer !== '') return { cause: `${peer} does not export the service (${reason})` }
  // A peer's gateway gives the same response if it has no instance for a request.
  if (reason === 'app-unreachable' && peer !== '')
    return { cause: `${peer} reaches no app for them (${reason})`, advice: 'Tell its operator; isthmus top there names the cause.' }
  const marked = mark?.kind === 'own-gateway' ? ownGatewayCauses : mark?.kind === 'subset' ? subsetCauses : undefined
  const special = marked?.get(reason)
  if (special) return { ...special, cause: `${special.cause} ${code}` }
  if (reason === 'endpoint-unreachable' && (peer !== '' || throughGateways)) {
    const advice = `Ask the operator of ${ownerName(owner)} to check the hosts of the service, and then the gateways. A firewall or an MTU black hole looks the same; isthmus check on the caller's host tells them apart.`
    return { cause: `the mesh gateway accepts connections, but no sidecar of the service answers through it ${code}`, advice }
  }
  const { cause = 'the proxy fails them', advice } = failureReasons.get(reason)?.call ?? {}
  return { ...(advice && { advice }), cause: `${cause} ${code}` }
}

/**
 * If more than these fractions of its calls fail or go unanswered, an upstream is a problem in the traffic summary, and its proxy logs a
 * warning.
 */
export const faultFractions = { errorFraction: 0.05, unansweredFraction: 0.5 } as const
