/** A pair of isthmus sidecars that both write the default access log to a file, or trace 1 % of the requests. Fails if nothing arrives. */
import type { Ground, Pair } from '../pair.ts'
import { logging, Records, tracing } from '../records.ts'
import { startIsthmusPair, type Build } from './isthmus.ts'

const recordings = { logs: logging, traces: tracing }
export type Recording = keyof typeof recordings

export async function startRecordingPair(name: Recording, build: Build, ground: Ground): Promise<Pair> {
  const records = await Records.start(ground.directory)
  const pair = await startIsthmusPair(build, ground, 0, recordings[name](records))
  const stop = async () => {
    await pair.stop()
    if (records.close().length > 0) throw new Error(`isthmus+${name} has recorded nothing`)
  }
  return { ...pair, stop }
}
