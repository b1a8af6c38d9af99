// A plan does not keep the plans from which it was compiled in memory.
import { setImmediate as nextTurn } from 'node:timers/promises'
import { setFlagsFromString } from 'node:v8'
import { runInNewContext } from 'node:vm'
import t from 'tap'
import { compile, type Resources } from '../../../src/mesh/plan/plan.ts'
import { Self } from '../../../src/mesh/snapshot/snapshot.ts'

setFlagsFromString('--expose-gc')
const collectGarbage = runInNewContext('gc') as () => void

for (const kind of ['sidecar', 'mesh-gateway'])
  t.test(`the plan of a ${kind}`, async t => {
    const names = { proxyId: 'p', service: 'p', serviceId: '', datacenter: 'dc1', trustDomain: 'own.consul', spiffeId: '' }
    const value = Self.parse({ ...names, kind, protocol: 'tcp', listen: { address: '127.0.0.1', port: 1 }, defaultAction: 'deny' })
    const resources: Resources = new Map([['self/p', { kind: 'self', name: 'p', version: '1', value }]])
    const first = new WeakRef(compile(resources)!)
    const last = [1, 2, 3].reduce(plan => compile(resources, plan), first.deref())
    await nextTurn()
    collectGarbage()
    t.ok(last !== undefined && first.deref() === undefined, 'the first plan is collected while the last is in use')
  })
