/** Tests the endpoints of a call on the path that real calls take. */
import type { AgentClient, Call } from '../../../../api-client/client.ts'
import type { WhyProbe } from '../../../../mesh/explain/why-report.ts'
import { probeEndpoints } from '../../../../proxy/control/endpoint-probe.ts'
import { type EndpointProbe, probePath } from '../../../../wire/proxies/proxy-queries.ts'
import { isAgentHere } from '../../../host-operation.ts'

/**
 * A proxy of this host makes the handshakes with another cluster, because its egress proxy may differ from the shell's. Only if there is
 * none does this process make them. `query` is the question to `why` that has returned `facts`.
 */
export async function probeAsProxy(client: AgentClient, query: Call['query'], facts: WhyProbe, testsSize = true): Promise<EndpointProbe[]> {
  if (!isAgentHere(client) || !facts.targets.some(each => each.leavesCluster)) return probeEndpoints(facts, testsSize)
  const asked = { query: { ...query, 'large-packets': testsSize ? 'true' : undefined } }
  // The token may lack the permission for this route.
  return (await client.json('GET', probePath, asked).catch(() => null)) ?? probeEndpoints(facts, testsSize)
}
