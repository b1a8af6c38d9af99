// test/e2e/sharing/apps.test.ts restores a moved app. The former ports would return for too short a time to be seen there.
import t from 'tap'
import { restoredApp } from '../../../../src/agent/state/backup/restored-apps.ts'
import { keys } from '../../../../src/agent/state/catalog/keys.ts'
import { managedTag } from '../../../../src/mesh/catalog/single-host.ts'

const id = 'host-sidecar-proxy'
const key = keys.service('n1', id)

function withPort(localBindPort: number, tags = [managedTag], destinationName = 'api') {
  const proxy = { destinationServiceId: 'host', upstreams: [{ destinationName, destinationPeer: 'vendor', localBindPort }] }
  return new Map([[key, { value: Buffer.from(JSON.stringify({ id, service: id, kind: 'connect-proxy', tags, proxy })) }]])
}

t.test('a restore keeps the present imported ports in the catalog', async t => {
  t.match(restoredApp(key, withPort(9001), withPort(9000))?.records.get(key)?.toString(), '9001')
  t.equal(restoredApp(key, withPort(9001, []), withPort(9000, [])), undefined, 'other sidecars are restored as usual')
})

t.test('a restore names the ports that stay closed', async t => {
  t.match(restoredApp(key, withPort(9001), withPort(9000, [managedTag], 'db'))?.note, 'stay closed: db@vendor.')
  t.equal(restoredApp(key, withPort(9001), withPort(9000))?.note, undefined, 'a moved port is still open')
})
