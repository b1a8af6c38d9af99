/** Finds out why a peer's server cannot be reached. gRPC reports only a message, so this repeats the attempt with a plain TLS handshake. */
import type { Clock } from '../../../lib/clock.ts'
import { type DialFault, connectFault, inspectionAdvice, isNotTls, issuerOf, unlessLoopback } from '../../../lib/dial/dial-fault.ts'
import { handshake, type Handshake } from '../../../lib/dial/handshake.ts'
import { splitHostPort } from '../../../lib/net/address.ts'
import { trustOnly } from '../../../lib/tls/tls-trust.ts'
import type { ServerFault } from '../../../mesh/peering/peering-health.ts'
import type { Target } from './transport.ts'

/** The real attempt has failed already, so this may be shorter than its timeout. */
const timeoutMs = 3000
const maxProbed = 4

/** Returns undefined if the peer's server answers, or if the peering has no TLS. */
export async function probeServer({ address, serverName, caPems }: Target): Promise<DialFault | undefined> {
  const at = splitHostPort(address)
  if (!at || caPems.length === 0) return undefined
  const place = { address: at.host, port: at.port, leavesCluster: true }
  const result = await handshake(place, { ...trustOnly(caPems), servername: serverName, ALPNProtocols: ['h2'] }, timeoutMs)
  if (result.end === 'unconnected') return connectFault(result, address)
  if (result.end === 'certificate') return certificateFault(result, address)
  if (result.end === 'closed' && isNotTls(result.cause))
    return {
      step: 'wrong-server',
      text: 'another server or a web filter answers there, without TLS',
      advice: `ask its operator whether ${address} leads to isthmus, and exempt it from web filters`,
    }
  return {
    step: 'tls',
    text: `the port accepts connections, but the TLS handshake ${result.end === 'silent' ? 'gets no answer' : 'is cut off'}`,
    advice: `ask its operator to run isthmus status${unlessLoopback(address, `, and let firewalls pass TLS to ${address} with server names that end in .consul`)}`,
  }
}

function certificateFault(
  { chain: [leaf], verifyError }: Extract<Handshake, { end: 'certificate' }>,
  address: string,
): DialFault | undefined {
  if (!leaf || !verifyError) return undefined
  if (verifyError === 'CERT_HAS_EXPIRED' || verifyError === 'CERT_NOT_YET_VALID') {
    return {
      step: 'clock',
      text: `the certificate there, from ${issuerOf(leaf)}, is valid from ${leaf.validFrom} to ${leaf.validTo}, and the clock of this host shows ${new Date().toISOString()}`,
      advice: 'enable NTP on both hosts',
    }
  }
  // An inspecting firewall may copy the names of the real certificate, so only the issuer tells it from another mesh.
  if (/^CN=.*\.ca\..*\.consul$/m.test(leaf.issuer))
    return {
      step: 'wrong-server',
      text: `another server answers there, or the partner has new keys: its certificate is from ${issuerOf(leaf)}`,
      advice: 'ask its operator for a new invitation',
    }
  return {
    step: 'tls-inspection',
    text: `the certificate there is from ${issuerOf(leaf)}, so TLS inspection or another server answers in its place`,
    advice: inspectionAdvice(address),
  }
}

/**
 * Probes several addresses of a peer. A gateway accepts connections but completes no handshake while the host of its server is off, so a
 * fault at another step is the more likely cause. Returns undefined if a server answers.
 */
export async function probeServers(targets: readonly Target[], probe = probeServer): Promise<ServerFault | undefined> {
  const probed = targets.slice(0, maxProbed)
  const results = await Promise.all(probed.map(each => probe(each)))
  const faults = results.flatMap((fault, i) => (fault ? { ...fault, address: probed[i]!.address } : []))
  if (faults.length < probed.length) return undefined
  const cause = faults.find(each => each.step !== 'tls')
  return cause ? { ...cause, acceptingAddress: faults.find(each => each.step === 'tls')?.address } : faults[0]
}

const probeTimes = { everyMs: 5000, validMs: 15_000 }

/** Probes in the background, and only while somebody asks for the result. */
export class RecentProbe {
  readonly #clock: Clock
  #last: { fault: ServerFault | undefined; atMs: number } | undefined
  #isRunning = false

  constructor(clock: Clock) {
    this.#clock = clock
  }

  read(probe: () => Promise<ServerFault | undefined>): ServerFault | 'pending' | undefined {
    const ageMs = this.#clock.monotonicMs() - (this.#last?.atMs ?? -Infinity)
    if (!this.#isRunning && ageMs >= probeTimes.everyMs) void this.#run(probe)
    return ageMs < probeTimes.validMs ? this.#last!.fault : 'pending'
  }

  async #run(probe: () => Promise<ServerFault | undefined>): Promise<void> {
    this.#isRunning = true
    this.#last = { fault: await probe().catch(() => undefined), atMs: this.#clock.monotonicMs() }
    this.#isRunning = false
  }
}
