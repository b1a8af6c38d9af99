/**
 * Finds the file descriptors above 2 that this process was started with, so that a command such as `isthmus run` can pass them to its program. Node marks them close-on-exec
 * like its own, so they are told apart by what they are. Only Linux shows that.
 */
import { constants, fstatSync, readdirSync, readFileSync, readlinkSync } from 'node:fs'

interface Open {
  fd: number
  /** A path, or a text such as `pipe:[1234]`. */
  target: string
  isBlocking: boolean
  /** Close-on-exec is set. */
  isMarked: boolean
}

const closeOnExec = 0o2_000_000
/** Above it, Node marks inherited descriptors only up to the first gap. */
const lastAlwaysMarked = 15

/** Must be called before this process opens a file, a socket or a standard stream. */
export function inheritedDescriptors(): number[] {
  const all = openDescriptors()
  const own = new Set(ownPipes(all))
  // The channel to a parent such as pm2 is Node's, too.
  const channel = (process.channel as { fd?: number } | undefined)?.fd
  // A descriptor above those of Node's start has the mark only if this process has opened it, for example in a preloaded module.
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
      // There is no /proc, or the descriptor was that of the listing itself.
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
 * libuv has both ends of a non-blocking pipe for each event loop, and of one blocking pipe as a lock. A parent can pass both ends of a pipe, too, as make does
 * for its job server. That pipe is older than the lock.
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
