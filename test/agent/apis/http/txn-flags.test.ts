/** Flags of keys have 64 bits, and the locks of Consul's clients use 62 of them. */
import t from 'tap'
import { severalServers } from '../../../support/scenes/several-servers.ts'

t.test('a transaction stores flags exactly, and refuses what is no uint64', async t => {
  const cluster = await severalServers()
  t.teardown(() => cluster.close())
  const { url } = await cluster.start('one')
  const set = (flags: string) =>
    fetch(`${url}/v1/txn`, {
      method: 'PUT',
      body: `[{"KV": {"Verb": "set", "Key": "a"}}, {"kv": {"Verb": "set", "Key": "b", "flags" : ${flags} }}]`,
    })
  for (const flags of ['7', '9007199254740991', '9007199254740993', '3304740253564472344', '18446744073709551615']) {
    t.equal((await set(flags)).status, 200)
    t.match(await (await fetch(`${url}/v1/kv/b`)).text(), new RegExp(`"Flags": ?${flags},`))
  }
  for (const flags of ['18446744073709551616', '-1', '1.5', '1e19', '"7"']) t.equal((await set(flags)).status, 400, flags)
})
