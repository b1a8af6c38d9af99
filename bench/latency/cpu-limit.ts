/** Limits the CPU of a running program as a container runtime does, with a cgroup of its own. Needs root. */
import { existsSync, mkdirSync, rmdirSync, writeFileSync } from 'node:fs'
import { join } from 'node:path'
import { tree } from '../machine/process.ts'

const periodMicros = 100_000

/** Returns a function that removes the cgroup. Call it after the program has exited. */
export function limitCpu(pid: number, millicores: number): () => void {
  const isV2 = existsSync('/sys/fs/cgroup/cgroup.controllers')
  const folder = join('/sys/fs/cgroup', isV2 ? '' : 'cpu', `isthmus-bench-${pid}`)
  const quota = (periodMicros * millicores) / 1000
  mkdirSync(folder)
  if (isV2) writeFileSync(join(folder, 'cpu.max'), `${quota} ${periodMicros}`)
  else writeFileSync(join(folder, 'cpu.cfs_quota_us'), String(quota))
  for (const each of tree(pid)) writeFileSync(join(folder, 'cgroup.procs'), String(each))
  return () => rmdirSync(folder)
}
