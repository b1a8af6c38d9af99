/** Lets the commands of a user wait while that user's `isthmus up` starts or changes a host, as after `docker compose up -d`. */
import { mkdirSync, readFileSync, rmSync, statSync, writeFileSync } from 'node:fs'
import { dirname, join } from 'node:path'
import { setTimeout as delay } from 'node:timers/promises'
import { processIdentity, processExists } from './process-identity.ts'

/** An older marker is ignored, because its process may hang. */
const longestMs = 120_000

const markerIn = (home: string) => join(home, '.isthmus', 'starting')

export async function whileStarting<T>(home: string | undefined, start: () => Promise<T>): Promise<T> {
  if (!home || !mark(markerIn(home))) return start()
  return start().finally(() => starterOf(markerIn(home)) === process.pid && rmSync(markerIn(home), { force: true }))
}

export async function awaitStart(home: string | undefined): Promise<void> {
  while (isStarting(home)) await delay(200)
}

export function isStarting(home: string | undefined): boolean {
  return Boolean(home) && starterOf(markerIn(home!)) !== undefined
}

function mark(path: string): boolean {
  try {
    mkdirSync(dirname(path), { recursive: true, mode: 0o700 })
    writeFileSync(path, processIdentity(process.pid))
    return true
  } catch {
    // Without a writable home directory, commands do not find the agent by themselves either.
    return false
  }
}

function starterOf(path: string): number | undefined {
  try {
    const text = readFileSync(path, 'utf8')
    const pid = Number.parseInt(text)
    return text === processIdentity(pid) && processExists(pid) && Math.abs(Date.now() - statSync(path).mtimeMs) < longestMs
      ? pid
      : undefined
  } catch {
    return undefined
  }
}
