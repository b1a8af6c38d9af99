/**
 * Stores the host name of an agentless proxy's first start in its cache directory. A re-created container has a new host name, but must take
 * over its former node, which revocations would otherwise report as a lost proxy.
 */
import { existsSync, readFileSync } from 'node:fs'
import { hostname } from 'node:os'
import { join } from 'node:path'
import { replaceFile } from '../lib/host/replace-file.ts'
import { makeCacheDirectory } from '../proxy/control/cache.ts'

export function firstHostName(cacheDir: string | undefined): string {
  if (cacheDir === undefined) return hostname()
  const file = join(cacheDir, 'host-name')
  try {
    makeCacheDirectory(cacheDir)
    if (!existsSync(file)) replaceFile(file, hostname(), 0o600)
    return readFileSync(file, 'utf8').trim() || hostname()
  } catch {
    // The proxy reports an unusable cache directory when it opens its cache.
    return hostname()
  }
}
