/**
 * Collects a proxy's access log and tracing settings. The registration overrides proxy-defaults: `AccessLogs` as a whole, `Config` key by
 * key.
 */
import { tracingOf } from '../../../mesh/config/tracing-settings.ts'
import type { NodeService } from '../../../mesh/catalog/service.ts'
import type { Self } from '../../../mesh/snapshot/snapshot.ts'
import type { SnapshotBuilder, SnapshotContext } from './snapshot-builder.ts'

export function recordingOf(
  { proxy }: NodeService,
  builder: SnapshotBuilder,
  { tables }: SnapshotContext,
): Pick<Self, 'accessLogs' | 'tracing' | 'tracingProblem'> {
  const global = builder.read(tables.configEntry('proxy-defaults', 'global'))
  const accessLogs = [proxy.accessLogs, global?.accessLogs].find(each => each?.enabled)
  const { tracing, problem } = tracingOf({ ...global?.config, ...proxy.config })
  return { ...(accessLogs && { accessLogs }), ...(tracing && { tracing }), ...(problem !== undefined && { tracingProblem: problem }) }
}
