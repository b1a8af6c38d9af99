/**
 * Finds the file descriptors above 2 that this process inherited, so that a command such as `isthmus run` can pass them to its program.
 * Node marks inherited descriptors close-on-exec like its own, so that flag does not tell them apart. Node's own are recognized by what
 * they refer to instead. This works only on Linux, where /proc shows the target of each descriptor.
 */
import { constants, fstatSync, readdirSync, readFileSync, readlinkSync } from 'node:fs'

interface Open {
  fd: number
  /** What the descriptor refers to: a path, or a text such as `pipe:[1234]`. */
  target: string
  isBlocking: boolean
  /** True if the close-on-exec flag is set. */
  isMarked: boolean
}

const closeOnExec = 0o2_000_000
/** At start-up, Node sets close-on-exec on all descriptors up to this number. Above it, Node continues until it meets an unused number. */
const lastAlwaysMarked = 15

/** Must be called before this process opens a file, a socket or a standard stream. */
export function inheritedDescriptors(): number[] {
  const all = openDescriptors()
  const own = new Set(ownPipes(all))
  // The IPC channel to a parent such as pm2 also belongs to Node.
  const channel = (process.channel as { fd?: number } | undefined)?.fd
  // Node's start-up sets close-on-exec only up to `lastOfStart`. A higher descriptor with that flag was therefore opened by this process,
  // for example by a preloaded module.
  const lastOfStart = Math.max(lastAlwaysMarked, ...all.filter(isOfEventLoop).map(({ fd }) => fd))
  const isOwn = (each: Open) =>
    each.fd === channel || isOfEventLoop(each) || own.has(each.target) || (each.isMarked && each.fd > lastOfStart)
  return all.filter(each => each.fd > 2 && !isOwn(each)).map(({ fd }) => fd)
}

function isOfEventLoop({ target }: Open): boolean {
  return target.startsWith('anon_inode:')
}

function openDescriptors(): Open[] {
  const tried = <T>(read: () => T[]) => {
    try {
      return read()
    } catch {
      // Either there is no /proc, or the descriptor belonged to the directory listing and is already closed.
      return []
    }
  }
  return tried(() => readdirSync('/proc/self/fd')).flatMap(fd =>
    tried(() => {
      const target = readlinkSync(`/proc/self/fd/${fd}`)
      const flags = Number.parseInt(/^flags:\s*(\d+)/m.exec(readFileSync(`/proc/self/fdinfo/${fd}`, 'latin1'))![1]!, 8)
      return [{ fd: Number(fd), target, isBlocking: (flags & constants.O_NONBLOCK) === 0, isMarked: (flags & closeOnExec) !== 0 }]
    }),
  )
}

/**
 * Returns the pipes that libuv created. libuv holds both ends of a non-blocking pipe for each event loop, and of one blocking pipe that
 * serves as a lock. A parent can also pass both ends of a pipe, as make does for its job server. Such a pipe is older than libuv's lock, so
 * the newest blocking pipe is the lock.
 */
function ownPipes(all: readonly Open[]): string[] {
  const pairs = all.flatMap((end, i) => {
    const other = end.fd > 2 && end.target.startsWith('pipe:') && all.slice(i + 1).find(each => each.fd > 2 && each.target === end.target)
    return other && other.isBlocking === end.isBlocking ? end : []
  })
  const firstOwn = Math.min(...all.filter(each => each.target === 'anon_inode:[eventpoll]').map(each => each.fd))
  const [lock] = pairs
    .filter(each => each.isBlocking && each.fd > firstOwn)
    .sort((a, b) => fstatSync(b.fd).ctimeMs - fstatSync(a.fd).ctimeMs)
  return pairs.filter(each => each === lock || (!each.isBlocking && each.fd > firstOwn)).map(each => each.target)
}
