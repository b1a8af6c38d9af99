/** Runs long loops in time slices, so that DNS, checks and other requests are served in between. The items must not change meanwhile. */

const sliceMs = 4
/** A loop over at most this many items never yields, however busy the host is. */
const fewItems = 8

const waiting: (() => void)[] = []

/** Resolves when the caller may run its next slice. Each iteration of the event loop runs one slice, however many loops are waiting. */
export function nextSlice(): Promise<void> {
  return new Promise(resolve => {
    if (waiting.push(resolve) === 1) setImmediate(resumeOne)
  })
}

function resumeOne(): void {
  waiting.shift()!()
  if (waiting.length > 0) setImmediate(resumeOne)
}

export async function forEachInSlices<T>(items: Iterable<T>, visit: (item: T) => unknown): Promise<void> {
  let endMs = performance.now() + sliceMs
  let count = 0
  for (const item of items) {
    if (++count > fewItems && performance.now() > endMs) {
      await nextSlice()
      endMs = performance.now() + sliceMs
    }
    visit(item)
  }
}

/** Omits the items for which `map` returns undefined. */
export async function mapInSlices<T, U>(items: Iterable<T>, map: (item: T) => U | undefined): Promise<U[]> {
  const results: U[] = []
  await forEachInSlices(items, item => {
    const result = map(item)
    if (result !== undefined) results.push(result)
  })
  return results
}

export function filterInSlices<T>(items: Iterable<T>, test: (item: T) => boolean): Promise<T[]> {
  return mapInSlices(items, item => (test(item) ? item : undefined))
}

/** Runs a generator of `runInSlices` without a pause, for a caller that cannot wait. */
export function runAtOnce<T>(steps: Generator<void, T>): T {
  for (;;) {
    const step = steps.next()
    if (step.done) return step.value
  }
}

/** Runs a generator in time slices. This suits pure code, which can `yield` wherever it may be paused. */
export async function runInSlices<T>(steps: Generator<void, T>): Promise<T> {
  let result!: T
  function* all() {
    result = yield* steps
  }
  await forEachInSlices(all(), () => {})
  return result
}
