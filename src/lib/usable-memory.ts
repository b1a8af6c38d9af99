/** The memory of the machine, or the limit of this process's cgroup if that is lower. */
import { totalmem } from 'node:os'

export const usableMemoryBytes = () => Math.min(process.constrainedMemory() || Infinity, totalmem())
