/**
 * Decides whether this process runs the mesh. Worker threads and child processes inherit `--import` and the environment, but a service has
 * only one sidecar. They therefore leave the mesh to the process that runs it, and call through its ports (inherited-ports.ts).
 */
import cluster from 'node:cluster'
import { isMainThread } from 'node:worker_threads'
import { MeshError } from '../lib/errors.ts'

/** `PID:SERVICE` of the process that runs the mesh, for its children. */
const ownerVariable = 'ISTHMUS_MESH_OWNER'
/** Programs that only start the app. With NODE_OPTIONS they import the mesh, too. */
const launchers =
  /(?:^|[\\/])(?:npm|npx|yarn|yarnpkg|pnpm|pnpx|corepack|nodemon|tsx|cross-env|concurrently)(?:-cli|-[\d.]+)?(?:\.[cm]?js)?$|[\\/]tsx[\\/]dist[\\/]cli\.mjs$/

export type ProcessRole = { role: 'owner' | 'launcher' } | { role: 'child'; absence: string }

export function takeRole(): ProcessRole {
  const { env } = process
  const service = env['ISTHMUS_SERVICE'] ?? ''
  const [, pid, owned] = /^(\d+):(.*)$/s.exec(env[ownerVariable] ?? '') ?? []
  if (!isMainThread) return { role: 'child', absence: 'this is a worker thread, and the mesh runs in the main thread' }
  if (owned === service && Number(pid) !== process.pid && isRunning(Number(pid)))
    return { role: 'child', absence: `the mesh of ${service} runs in process ${pid}, which started this one` }
  if (launchers.test(process.argv[1] ?? '')) return { role: 'launcher' }
  if (cluster.isWorker) {
    const text = 'this is a worker of node:cluster, and its primary runs no mesh, as with the cluster mode of pm2'
    throw new MeshError('unsupported', `${text}: run the workers without isthmus/register, beside "isthmus sidecar"`)
  }
  env[ownerVariable] = `${process.pid}:${service}`
  return { role: 'owner' }
}

function isRunning(pid: number): boolean {
  try {
    return process.kill(pid, 0)
  } catch (error) {
    return (error as NodeJS.ErrnoException).code === 'EPERM'
  }
}
