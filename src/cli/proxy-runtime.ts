/** Tunes a proxy's process for low latency from its first request. Only the launcher may use this: an app's process keeps its settings. */
import { closeSync, openSync } from 'node:fs'
import { readyChannel } from '../lib/ready-channel.ts'
import { postponeCollection } from './proxy-heap.ts'
import { tuneOptimizer } from './proxy-optimizer.ts'

/** Opening this descriptor grows the table to twice as many entries. */
const highestDescriptor = 256
/** `run` loads and starts the proxy. */
export function runProxy(run: () => void, { servesMany }: { servesMany: boolean }): void {
  if (process.platform === 'linux') growDescriptorTable()
  const heap = postponeCollection({ servesMany })
  const ready = new Promise(resolve => readyChannel.subscribe(resolve))
  run()
  heap?.watch()
  // This runs after the channel's other subscriber has written the code cache, so V8's flags may change.
  void ready.then(() => {
    heap?.promote()
    tuneOptimizer()
  })
}

/**
 * Linux doubles a process's descriptor table when it is full, starting at 64 entries. In a process with threads, that blocks `accept` or
 * `socket` for an RCU grace period of 10 ms or more. The table never shrinks, so the first doublings can happen before any request.
 */
function growDescriptorTable(): void {
  const opened: number[] = []
  try {
    while ((opened.at(-1) ?? 0) < highestDescriptor) opened.push(openSync('/dev/null', 'r'))
  } catch {
    // The limit of open files is lower.
  }
  for (const descriptor of opened) closeSync(descriptor)
}
