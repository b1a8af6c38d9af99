/** Handles names of the form `PARTITION/default/NAME` in `isthmus intention`. An intention is stored in the partition of its destination. */
import { shellWord } from '../../../../lib/text/shell-word.ts'
import { UserError } from '../../../../lib/user-error.ts'
import type { AgentCall } from '../../../command.ts'

/** Splits `PARTITION/default/NAME`. A name in any other form is returned whole, without `partition`. */
export function splitPartition(name: string): { service: string; partition?: string } {
  const [partition, namespace, service, ...more] = name.split('/')
  if (service === undefined || more.length > 0 || partition === '') return { service: name }
  if (namespace !== 'default') throw new UserError(`${name}: there are no namespaces; write ${partition}/default/${service}`)
  return { service, partition: partition!.toLowerCase() }
}

/**
 * Redirects the command to the destination's partition, and rewrites its arguments for that partition. The destination loses its partition
 * prefix. The source has a prefix only if it is in a different partition.
 */
export function atDestination<Flags extends object>(call: AgentCall<Flags>): AgentCall<Flags> {
  const [source, destination, ...more] = call.args
  if (source === undefined || destination === undefined || more.length > 0) return call
  const { service, partition } = splitPartition(destination)
  if (partition === undefined) return call
  const caller = splitPartition(source)
  const from = caller.partition ?? call.client.partition
  const isRemote = /^(?:peer|group):|@/.test(source)
  if (from === undefined && !isRemote) {
    const meant = shellWord(`PARTITION/default/${source.replace(/^default\//, '')}`)
    throw new UserError(
      `${destination} names its partition, and ${source} does not: write ${meant}, or give that of the source with --partition`,
    )
  }
  const written = isRemote || from === partition ? caller.service : `${from}/default/${caller.service.replace(/^default\//, '')}`
  const sameAgent = `${call.sameAgent.replace(/ --partition \S+/, '')} --partition ${shellWord(partition)}`
  return { ...call, client: call.client.inPartition(partition), args: [written, service], sameAgent }
}

/** Prints a note if an intention for a caller in another partition has no effect yet, because the destination is not exported there. */
export async function noteMissingExport({ client, context, sameAgent }: AgentCall, source: string, destination: string): Promise<void> {
  const query = { source, destination }
  const answer = await client.json('GET', '/v1/connect/intentions/check', { query }).catch(() => undefined)
  if (answer?.Allowed !== false) return
  const { partition = '' } = splitPartition(source)
  const command = `isthmus services export --name ${shellWord(destination)} --consumer-partitions ${shellWord(partition)}${sameAgent}`
  context.stderr.write(`Note: this applies once ${destination} is exported to the partition ${partition}: ${command}\n`)
}
