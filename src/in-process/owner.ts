/**
 * The modules that only the process running the mesh loads, which include the whole data plane. Worker threads, child processes and a bare
 * `import` do not load them.
 */
export { AppMesh } from './app-mesh.ts'
export { noteListening } from './app-servers.ts'
export { readSettings } from './settings.ts'
