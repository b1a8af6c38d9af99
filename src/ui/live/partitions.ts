/** The admin partitions that the token may open, and the one that this tab shows. */
import { api } from './api.ts'
import { State, token, useValue } from './state.ts'
import { useView } from './views.ts'

/**
 * The names of the partitions. This list is not a live view: a view is shared by tokens with equal permissions in one partition, but this
 * list depends on a token's permissions in all partitions.
 */
export const partitions = new State<readonly string[]>([])

export async function loadPartitions(): Promise<void> {
  const secret = token.value
  const found = await api('GET', '/v1/partitions', undefined, {
    token: secret,
    partition: '',
  }).catch(() => undefined)
  if (found && secret === token.value) partitions.set(found.flatMap(({ Name, DeletedAt }) => (DeletedAt ? [] : Name)))
}

token.listeners.add(() => {
  partitions.set([])
  void loadPartitions()
})

export function useOwnPartition(): string {
  return useView('cluster').value?.partition ?? 'default'
}

/** False if the cluster has only the partition `default`, or if the token can see no other. */
export function useHasPartitions(): boolean {
  return [useOwnPartition(), ...useValue(partitions)].some(each => each !== 'default')
}
