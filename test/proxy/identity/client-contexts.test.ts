// The TLS contexts of a sidecar that calls many peers.
import t from 'tap'
import { ClientContexts, type ProxyIdentity } from '../../../src/proxy/identity/tls.ts'
import { Mint } from '../../support/mint.ts'

t.test('contexts beyond the size of the cache are built on demand', async t => {
  const root = await new Mint().root('aaaaaaaa-0000-0000-0000-000000000001.consul')
  const contexts = new ClientContexts()
  const get = (generation: number) => contexts.get({ ...root, generation } as unknown as ProxyIdentity, [root.certPem])
  const first = get(0).context()
  const last = Array.from({ length: 1000 }, (_, at) => get(at + 1)).at(-1)!
  t.equal(get(0).context(), first, 'contexts that were never used do not evict one that was')
  t.not(last.context(), first)
  t.equal(last.context(), last.context())
})
