/**
 * Keeps full garbage collections out of a new proxy's requests. By default, V8 runs three in a process's first seconds: one at a low
 * initial heap limit, and two by its memory reducer. Each stalls requests for tens of milliseconds.
 *
 * The flags that prevent them work only on Node's command line, where they would also disable Node's own code cache and the return of idle
 * memory. Instead, one collection of the still empty heap sets a higher limit, and keeps the memory reducer from starting. After the next
 * full collection, V8's defaults apply again.
 */
import { startedMs } from './code-cache.ts'
import { type Collect, collectableBytes, collector, compactWhenIdle, idleMeter } from './idle-collection.ts'
import { largeHeapGrowthPercent, mayTuneHeap, setGrowth, v8 } from './v8.ts'

const mebibyte = 2 ** 20
/** The empty heap has 3 to 4 MiB, so the first limit is about 50 MiB. V8 starts to collect up to 16 MiB below it. */
const firstGrowthPercent = 1400
/** V8 computes the limit again whenever little is allocated. This growth then applies, while the heap is small. */
const heldGrowthPercent = 700
const smallHeapBytes = 32 * mebibyte
/** V8 does not count the native memory of TLS contexts and sockets. This much growth of the process ends the postponement. */
const maxGrowthBytes = 80 * mebibyte
const minMemoryLimitBytes = 256 * mebibyte

/** A Node without a start-up snapshot has scheduled its memory reducer before the launcher runs. */
const stopsReducer = () => !Reflect.get(process.config.variables, 'node_use_node_snapshot')
/** V8's default is 2. It aborts if the number is lowered while the reducer runs, so do that only before the event loop starts. */
const setReducerCollections = (count: number) => stopsReducer() && v8().setFlagsFromString(`--memory-reducer-gc-count=${count}`)

/** Unlike `memoryUsage`, this needs neither /proc nor a free descriptor. */
const peakBytes = () => process.resourceUsage().maxRSS * 1024

export interface ProxyHeap {
  /** Moves what start-up has allocated to the old generation. The first two minor collections would otherwise copy it during requests. */
  promote(): void
  /** Call this after the program has loaded, so that its timer follows that of the code cache. */
  watch(): void
}

/**
 * Call this before the program loads. `servesMany` is true if the heap grows with the number of services or peers. Returns undefined if the
 * user's own flags apply, or V8 is too new.
 */
export function postponeCollection({ servesMany }: { servesMany: boolean }): ProxyHeap | undefined {
  if (!mayTuneHeap()) return undefined
  const hasRoom = (process.constrainedMemory() || Infinity) >= minMemoryLimitBytes
  const postponed = hasRoom ? raiseLimit() : undefined
  const growthPercent = servesMany ? largeHeapGrowthPercent() : 0
  return {
    promote() {
      for (let i = 0; i < 2; i++) postponed?.collect({ type: 'minor' })
    },
    watch() {
      setTimeout(() => {
        setGrowth(growthPercent)
        if (postponed) watchHeap(postponed, growthPercent)
      }, startedMs).unref()
    },
  }
}

interface Postponed {
  collect: Collect
  hasCollected(): boolean
}

function raiseLimit(): Postponed {
  const collect = collector()
  setGrowth(firstGrowthPercent)
  collect()
  setGrowth(0)
  setReducerCollections(0)
  // Only a full collection clears a weak reference.
  const marker = new WeakRef({})
  return { collect, hasCollected: () => marker.deref() === undefined }
}

/** Runs the postponed collection once the proxy is idle. That starts the memory reducer, which returns unused memory to the system. */
function watchHeap(postponed: Postponed, growthPercent: number): void {
  const holdLimit = () => {
    const isSmall = !postponed.hasCollected() && v8().getHeapStatistics().used_heap_size < smallHeapBytes
    setGrowth(isSmall ? heldGrowthPercent : growthPercent)
  }
  const measureIdle = idleMeter()
  const maxResidentBytes = peakBytes() + maxGrowthBytes
  const timer = setInterval(() => {
    const isIdle = measureIdle()
    const isLarge = peakBytes() > maxResidentBytes
    if (!isIdle && !isLarge && !postponed.hasCollected()) return holdLimit()
    clearInterval(timer)
    setGrowth(isLarge ? largeHeapGrowthPercent() : growthPercent)
    setReducerCollections(2)
    // A stopped reducer starts again only after the heap has grown, so this collection must return the memory itself.
    if (isIdle && stopsReducer()) postponed.collect({ type: 'major', flavor: 'last-resort' })
    else if (!postponed.hasCollected()) postponed.collect()
    compactWhenIdle(isIdle ? collectableBytes() : 0)
  }, 1000).unref()
  holdLimit()
}
