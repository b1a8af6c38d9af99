/** A no-op registration for a client-only sidecar, which only makes calls and is never registered (mesh/catalog/client-only.ts). */
import type { AgentClient } from '../api-client/client.ts'
import { messageOf } from '../lib/errors.ts'
import { UserError } from '../lib/user-error.ts'
import { clientOnlyId, clientOnlyService } from '../mesh/catalog/client-only.ts'
import type { Registration } from './registration.ts'

export function clientOnly(service: string, client: AgentClient): Registration {
  const proxyId = clientOnlyId(service)
  if (clientOnlyService(proxyId) === undefined)
    throw new UserError(`${JSON.stringify(service)} is not the name of a local service: use letters, digits, "-", "_" and "."`)
  const nothing = () => Promise.resolve(undefined)
  return {
    proxyId,
    place: client.address,
    app: undefined,
    agent: client.endpoint,
    begin: nothing,

    // Send a request only to test the connection, so that the client's error explains a wrong address or CA.
    problem: () => client.call('GET', '/v1/agent/version', {}, [403, 500, 503]).then(nothing, messageOf),
    again() {},
    end: nothing,
  }
}
