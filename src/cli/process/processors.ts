/**
 * Counts the processors that this process may use. Node reports only the number of processors, so this file also applies the CPU quota of
 * the cgroup, which containers use (cpu.max in cgroup v2, cpu.cfs_quota_us in v1).
 */
import { readFileSync } from 'node:fs'
import { availableParallelism } from 'node:os'
import { dirname, join } from 'node:path'

/**
 * Returns the number of usable processors, at least 1. The CPU quota is rounded down, because one worker more than the quota allows would
 * get all workers throttled.
 */
export function usableProcessors(root = '/', processors = availableParallelism()): number {
  return Math.max(1, Math.min(processors, Math.floor(cpuQuota(root))))
}

/** Returns the cgroup's CPU quota as a number of processors, or Infinity if there is no limit. */
function cpuQuota(root: string): number {
  const groups = read(join(root, 'proc/self/cgroup')) ?? ''
  const mounts = read(join(root, 'proc/self/mountinfo')) ?? ''
  let quota = Infinity
  for (const line of groups.split('\n')) {
    const [, controllers, path] = /^\d+:([^:]*):(\/.*)$/.exec(line) ?? []
    if (controllers === undefined || path === undefined) continue
    const isV2 = controllers === ''
    if (!isV2 && !controllers.split(',').includes('cpu')) continue
    for (const { at, from } of mountsOf(mounts, isV2)) {
      // Inside a container, a mount may show only the cgroups below `from`, so make the path relative to `from`.
      const own = from !== '/' && (path === from || path.startsWith(`${from}/`)) ? path.slice(from.length) : path
      for (const folder of upwards(own)) quota = Math.min(quota, limitIn(join(root, at, folder), isV2))
    }
  }
  return quota
}

function limitIn(folder: string, isV2: boolean): number {
  const [quota, period] = isV2
    ? (read(join(folder, 'cpu.max')) ?? '').trim().split(' ')
    : [read(join(folder, 'cpu.cfs_quota_us')), read(join(folder, 'cpu.cfs_period_us'))]
  const share = Number(quota ?? NaN) / Number(period ?? NaN)
  // "max", -1 and a missing file all mean that there is no limit.
  return share > 0 ? share : Infinity
}

/** Returns each mount point (`at`) of the cgroup file system, with the cgroup that is mounted there (`from`). */
function mountsOf(mountinfo: string, isV2: boolean): { at: string; from: string }[] {
  return mountinfo.split('\n').flatMap(line => {
    const [before = '', after = ''] = line.split(' - ')
    const [, , , from, at] = before.split(' ')
    const [type, , options = ''] = after.split(' ')
    const isWanted = isV2 ? type === 'cgroup2' : type === 'cgroup' && options.split(',').includes('cpu')
    return isWanted && from !== undefined && at !== undefined ? [{ at, from }] : []
  })
}

/** Returns the path of a cgroup and of all its ancestors, because each of them may have a limit. */
function upwards(path: string): string[] {
  return path === '/' || path === '' || path === '.' ? ['/'] : [path, ...upwards(dirname(path))]
}

function read(path: string): string | undefined {
  try {
    return readFileSync(path, 'utf8')
  } catch {
    return undefined
  }
}
