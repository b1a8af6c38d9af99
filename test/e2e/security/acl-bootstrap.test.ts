// A server that listens only on its network address lets its own host bootstrap ACLs, and no other.
import { writeFileSync } from 'node:fs'
import { join } from 'node:path'
import t from 'tap'
import { cliPath, start, until } from '../../support/processes.ts'
import { temporaryDirectory } from '../../support/temporary-directory.ts'
import { enterNetwork, makePod, router, run } from '../../transparent/network.ts'

if (enterNetwork())
  t.test('only the host of the server can bootstrap ACLs', async t => {
    const other = await makePod(2)
    const directory = temporaryDirectory('bootstrap')
    const flags = ['--data-dir', join(directory, 'data'), '--bind', router.ipv4, '--client', router.ipv4, '--hcl', 'acl { enabled = true }']
    const server = start(process.execPath, [cliPath, 'agent', ...flags])
    t.teardown(() => server.stop())
    await until('the server runs', async () => server.log().includes('agent is running'))
    const secret = join(directory, 'secret')
    writeFileSync(secret, '2b778dd9-f5f1-6f29-b4b4-9a5fa948757a')
    const bootstrap = [process.execPath, cliPath, 'acl', 'bootstrap', secret, '--http-addr', `${router.ipv4}:8500`]
    t.match(await run([...other.enter, ...bootstrap]), { code: 1, output: /only on the host of a server/ }, 'another host is refused')
    t.match(await run(bootstrap), { code: 0 }, 'its own host gets the token')
  })
