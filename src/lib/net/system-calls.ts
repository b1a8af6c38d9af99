/** The socket calls of Linux that Node lacks, through the optional dependency koffi. It is loaded at the first use. */
import { createRequire } from 'node:module'

type Call = (...args: unknown[]) => number
interface Koffi {
  load(path: null): { func(declaration: string): Call }
  errno(): number
}

export type SystemCalls = Record<'getsockopt' | 'setsockopt' | 'socket' | 'bind' | 'close' | 'errno', Call>

let loaded: SystemCalls | undefined

/** Throws if koffi cannot be loaded. The caller must check that the platform is Linux. */
export function systemCalls(): SystemCalls {
  if (loaded) return loaded
  const koffi = createRequire(import.meta.url)('koffi') as Koffi
  const libc = koffi.load(null)
  return (loaded = {
    getsockopt: libc.func('int getsockopt(int, int, int, void *, void *)'),
    setsockopt: libc.func('int setsockopt(int, int, int, void *, unsigned int)'),
    socket: libc.func('int socket(int, int, int)'),
    bind: libc.func('int bind(int, void *, unsigned int)'),
    close: libc.func('int close(int)'),
    errno: () => koffi.errno(),
  })
}
