/**
 * Controls whether the sockets of isthmus keep the process alive. In a process of its own they do. Inside an app (in-process/) they do not,
 * so that the app exits when it would without the mesh.
 */

let isInApp = false

/** Called once before the mesh starts inside an app. Applies to the whole process. */
export function leaveProcessToApp(): void {
  isInApp = true
}

/** Unrefs the handle if isthmus runs inside an app. Call it for every socket and server that isthmus keeps open for itself. */
export function unrefInApp<Handle extends { unref(): unknown }>(handle: Handle): Handle {
  if (isInApp) handle.unref()
  return handle
}
