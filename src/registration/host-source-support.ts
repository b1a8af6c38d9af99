/**
 * Checks that the server knows the source address `host`. One before format 7 would store it in service-defaults and in the report of an
 * agentless proxy, and then let the sidecar connect from 127.0.0.1. A later server refuses these writes itself while such a server runs.
 */
import { statusOf } from '../api-client/errors.ts'
import { MeshError } from '../lib/errors.ts'
import { internalApi } from '../wire/proxies/internal-api.ts'

export async function demandHostSource(get: (path: typeof internalApi.dataFormat) => Promise<unknown>): Promise<void> {
  try {
    await get(internalApi.dataFormat)
  } catch (error) {
    const isUnknown = statusOf(error) === 404 || (error instanceof MeshError && error.code === 'not-found')
    throw isUnknown ? new MeshError('unsupported', 'the servers would misread the source address "host"; update them first') : error
  }
}
