/**
 * The bundle uses these saved references instead of the global timers and clocks. Fake timers in an app's tests must not stop the mesh, or
 * give it a wrong time for its certificates.
 */
export const { Date, performance, queueMicrotask, setImmediate, clearImmediate, setTimeout, clearTimeout, setInterval, clearInterval } =
  globalThis
