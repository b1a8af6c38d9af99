// The rules for names with ports, and the form in which proxies get them.
import t from 'tap'
import { writePermissions } from '../../../src/mesh/acl/entry-permissions.ts'
import { importedHosts } from '../../../src/mesh/authorization/imports.ts'
import { hostConflict } from '../../../src/mesh/validation/host-conflicts.ts'
import { ServiceDefaults } from '../../../src/mesh/config/config-entry.ts'
import { emptyImports, importProblem } from '../../../src/mesh/config/imported-services.ts'
import { hostTables } from '../../../src/mesh/plan/port-tables.ts'
import { addressOfPorts } from '../../../src/mesh/plan/named-ports.ts'
import { parseMeshName } from '../../../src/mesh/plan/mesh-names.ts'
import { withImport } from '../../../src/mesh/sharing/import-items.ts'
import { names } from '../../../src/mesh/snapshot/snapshot.ts'
import { checkConfigEntry } from '../../../src/mesh/validation/config-entry-check.ts'
import { keepRestrictions } from '../../../src/mesh/validation/restrictions.ts'

const entry = (peer: string, hosts: Record<string, string[]>) => ({
  ...emptyImports(peer),
  services: Object.entries(hosts).map(([name, each]) => ({ name, callers: [], hosts: each })),
})
const defaults = (virtualPorts?: object[], more = {}) =>
  ServiceDefaults.parse({ kind: 'service-defaults', name: 'git', virtualPorts, ...more })
const many = (count: number) => Array.from({ length: count }, (_, i) => `h.example:${i + 1}`)

t.test('a host and a port have one meaning', async t => {
  const conflict = (...entries: ReturnType<typeof entry>[]) => hostConflict(entries, [])
  t.equal(conflict(entry('a', { x: ['h.example:1'], y: ['h.example:2'] })), undefined, 'two ports lead to two services')
  t.match(conflict(entry('a', { x: ['h.example:1'], y: ['h.example:1'] })), 'h.example:1 is listed for both')
  for (const hosts of [
    { x: ['h.example'], y: ['h.example:2'] },
    { y: ['h.example:2'], x: ['h.example'] },
  ])
    t.match(conflict(entry('a', hosts)), /x@a at every port.*h\.example:PORT/, 'a mixture is refused')
  t.match(conflict(entry('a', { x: ['h.example:1'] }), entry('b', { y: ['h.example:2'] })), 'must lead to one peer')
  t.equal(conflict(entry('a', { x: many(16) })), undefined, 'sixteen ports are accepted')
  t.match(conflict(entry('a', { x: many(17) })), 'at most 16 ports')
})

t.test('two names with ports never share an address', async t => {
  const seen = new Map<string, string>()
  let [host, other] = ['', '']
  for (let i = 0; other === host; i++) other = seen.getOrInsert(addressOfPorts((host = `h${i}.example`)), host)
  t.match(hostConflict([entry('a', { x: [`${host}:1`], y: [`${other}:1`] })], []), 'would get the same virtual address')
})

t.test('a port is one number, of one host and one service', async t => {
  const problem = (name: string, host: string) => importProblem('a', { name, callers: [], hosts: [host] })
  for (const port of ['0', '65536']) t.match(problem('x', `h.example:${port}`), 'between 1 and 65535', port)
  for (const port of ['', '1-5', 'ssh']) t.match(problem('x', `h.example:${port}`), 'write HOST or HOST:PORT', port)
  t.match(problem('x*', '{service}.h.example:1'), 'together with a pattern')
  t.match(problem('x', '10.0.0.1:1'), 'is an IP address')
})

t.test("a port replaces its service's host without one", async t => {
  const [item] = withImport(entry('a', { x: ['h.example', 'k.example'] }).services, 'x', { hosts: ['H.example.:022'] })
  t.same(item!.hosts, ['k.example', 'h.example:22'])
})

t.test('a proxy that ignores the ports refuses the host', async t => {
  const tables = hostTables(importedHosts([entry('a', { x: ['h.example:1'] })]))
  const name = parseMeshName('h.example', { datacenter: 'east', importedHosts: tables.importedHosts })
  t.ok(name && names.isReserved(names.of(name)), 'the host stays in the mesh, and has no service')
})

t.test('VirtualPorts', async t => {
  const ssh = { port: 22, service: 'ssh' }
  t.equal(checkConfigEntry(defaults([ssh])), undefined, 'a port and a service are valid')
  t.match(checkConfigEntry(defaults([ssh, ssh])), '22 is listed twice')
  t.match(checkConfigEntry(defaults([{ service: 'ssh' }])), 'Port must be between')
  for (const service of ['', '*', 'ssh@west', 'ssh?peer=west'])
    t.match(checkConfigEntry(defaults([{ port: 22, service }])), 'must be the name of one service', service)
  t.match(writePermissions(defaults([ssh])), [{ name: 'git' }, { access: 'read', name: 'ssh' }], "the writer must read each port's service")
  const stored = defaults([ssh])
  t.match(keepRestrictions(stored, defaults(undefined, { modifyIndex: 5 })), { virtualPorts: [ssh] }, "Consul's clients do not drop them")
  t.same(keepRestrictions(stored, defaults()), defaults(), 'a file without them removes them')
})
