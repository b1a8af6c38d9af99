// Replaces async-hook-domain in the bundle of tap, which uses it to fail the test that has caused an uncaught error. That package tracks the
// creation and collection of every promise, whereas AsyncLocalStorage costs nothing for a promise.
import { AsyncLocalStorage, AsyncResource, executionAsyncResource } from 'node:async_hooks'

const storage = new AsyncLocalStorage()
/** The domain of the whole file, for errors whose test has ended or is unknown. */
let root

export class Domain {
  isDestroyed = false
  #fail

  /** tap calls this within the async resource in which it later runs the test. */
  constructor(fail) {
    this.#fail = fail
    const resource = executionAsyncResource()
    if (!(resource instanceof AsyncResource)) return
    root ??= this
    const run = resource.runInAsyncScope.bind(resource)
    resource.runInAsyncScope = (work, self, ...args) => run(() => storage.run(this, () => work.apply(self, args)))
  }

  onerror(error, origin) {
    this.#fail(error, origin)
  }

  destroy() {
    this.isDestroyed = true
  }
}

// Node raises an unhandled rejection as an uncaught exception too. A test may handle both itself.
process.on('uncaughtExceptionMonitor', (error, origin) => {
  if (process.listenerCount('uncaughtException') > 0 || process.hasUncaughtExceptionCaptureCallback()) return
  const domain = [storage.getStore(), root].find(each => each && !each.isDestroyed)
  if (!domain) return
  domain.onerror(error, origin)
  process.setUncaughtExceptionCaptureCallback(() => process.setUncaughtExceptionCaptureCallback(null))
})
