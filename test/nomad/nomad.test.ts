// A real Nomad runs Connect jobs and their gateways under ACLs, with isthmus as its only `consul`. main.ts is the scenario.
import { existsSync } from 'node:fs'
import { join } from 'node:path'
import t from 'tap'
import { findEnvoy, which } from '../../bench/machine/programs.ts'
import { inOwnNetwork, missingForNetwork } from '../servers/network.ts'
import { loudly } from '../support/go-program.ts'

const needed = {
  'Nomad 1.6 (NOMAD_BIN)': process.env['NOMAD_BIN'] ?? which('nomad'),
  'Envoy (ENVOY_BIN)': findEnvoy(),
  'the CNI plugins': ['/opt/cni/bin', '/usr/lib/cni'].find(each => existsSync(join(each, 'bridge'))),
  iptables: which('iptables'),
}
const missing = Object.entries(needed).flatMap(([name, path]) => (path ? [] : name))
const skip = loudly(missing.length > 0 ? `the test of Nomad needs ${missing.join(', ')}` : missingForNetwork({ needsRoot: true }))

t.test('a Connect job calls a peer and an external service, and the peer calls the job', { skip }, async t => {
  let printed = ''
  await inOwnNetwork(join(import.meta.dirname, 'main.js'), Object.values(needed) as string[], text => (printed += text), {
    needsRoot: true,
  })
  t.same(printed.trim().split('\n'), [
    'web calls api@west: 200 api saw east/svc/web',
    'web calls db through the terminating gateway: 200 db saw east/svc/web',
    'api calls web@east through the mesh gateway: 200 web saw west/svc/api',
    'a client calls web through the ingress gateway: 200 web saw east/svc/ingress',
    'after a deny in west: 403 RBAC: access denied',
    'services that Nomad found changed: 0',
    'the stopped job leaves no service and no token',
  ])
})
