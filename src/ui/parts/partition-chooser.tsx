/** Chooses the admin partition of this tab. A cluster with only `default` shows no chooser. */
import { useLayoutEffect } from 'preact/hooks'
import { loadPartitions, partitions, useHasPartitions } from '../live/partitions.ts'
import { partition, useValue } from '../live/state.ts'
import { useView } from '../live/views.ts'
import { go } from '../route.ts'
import { Select } from './fields.tsx'

const reload = () => void loadPartitions()

/** `page` is the page to open in the chosen partition. */
export function PartitionChooser({ page }: { page: string }) {
  const [cluster, named, all, hasPartitions] = [useView('cluster').value, useValue(partition), useValue(partitions), useHasPartitions()]
  useLayoutEffect(() => {
    reload()
    addEventListener('focus', reload)
    return () => removeEventListener('focus', reload)
  }, [])
  const shown = named || (cluster ? (cluster.partition ?? 'default') : '')
  if (!hasPartitions || shown === '') return null
  return <Select label="Partition" value={shown} options={all.map(each => [each, each])} onChange={next => go(page, { partition: next })} />
}
