/** `node --import isthmus/register app.js`: runs the mesh inside an unchanged app. The app starts once its upstreams can be called. */
import { writeSync } from 'node:fs'
import { messageOf } from '../lib/errors.ts'
import { visibleLines } from '../lib/text/escaped-text.ts'
import { drainAtExit } from './app-exit.ts'
import { inheritedPorts } from './inherited-ports.ts'
import { hookConnections, hookLookups, hookServers } from './node-hooks.ts'
import { takeRole } from './process-role.ts'
import { current } from './running-mesh.ts'
import type { UpstreamPorts } from './upstream-ports.ts'

function hookCalls(ports: UpstreamPorts): void {
  hookConnections(ports)
  hookLookups(ports)
}

async function register(): Promise<void> {
  const role = takeRole()
  if (role.role === 'launcher') return
  if (role.role === 'child') {
    current.absence = role.absence
    return hookCalls(inheritedPorts(role.absence))
  }
  const { AppMesh, noteListening, readSettings } = await import('./owner.ts')
  const mesh = (current.mesh = new AppMesh(readSettings({}, process.env), { hasHook: true }))
  hookCalls(mesh)
  hookServers(noteListening)
  drainAtExit(mesh)
  await mesh.start()
}

try {
  if (current.mesh === undefined) await register()
} catch (error) {
  writeSync(2, `isthmus: ${visibleLines(messageOf(error))}\n`)
  process.exit(1)
}
