/**
 * Node's `stream_wrap` binding, with which handles are read and written directly. A wrong call aborts the process, so it is used only on tested
 * versions of Node. Without it, everything goes through Node's streams.
 */

export interface WriteRequest {
  /** Called only if the write did not complete at once. */
  oncomplete?: (status: number) => void
}

interface StreamBinding {
  WriteWrap: new () => WriteRequest
  ShutdownWrap: new () => WriteRequest
  /** Results of the last read and write, at the following indexes. */
  streamBaseState: Int32Array
  kReadBytesOrError: number
  kArrayBufferOffset: number
  kLastWriteWasAsync: number
}

const newestTestedNode = 26

export const streamBinding = detect()

function detect(): StreamBinding | undefined {
  const { env, versions, platform, noDeprecation } = process
  if (env['ISTHMUS_RAW_SOCKETS'] === 'off' || platform === 'win32' || 'bun' in versions || 'deno' in versions) return undefined
  if (Number.parseInt(versions.node) > newestTestedNode) return undefined
  // Suppress the warning that `process.binding` causes with --pending-deprecation. `Reflect.set` does not throw if --no-deprecation has
  // made the property read-only.
  Reflect.set(process, 'noDeprecation', true)
  try {
    const binding = (process as unknown as { binding(name: string): Partial<StreamBinding> }).binding('stream_wrap')
    const { WriteWrap, ShutdownWrap, streamBaseState, kReadBytesOrError, kArrayBufferOffset, kLastWriteWasAsync } = binding
    if (!WriteWrap || !ShutdownWrap || !streamBaseState) return undefined
    if (kReadBytesOrError === undefined || kArrayBufferOffset === undefined || kLastWriteWasAsync === undefined) return undefined
    return { WriteWrap, ShutdownWrap, streamBaseState, kReadBytesOrError, kArrayBufferOffset, kLastWriteWasAsync }
  } catch {
    // Node's permission model forbids `process.binding`.
    return undefined
  } finally {
    Reflect.set(process, 'noDeprecation', noDeprecation)
  }
}
