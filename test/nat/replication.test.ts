// PostgreSQL replicates from a customer behind NAT to its vendor, while both hosts renew their certificates twice under a fast clock.
import { join } from 'node:path'
import t from 'tap'
import { which } from '../../bench/machine/programs.ts'
import { needsFaketime } from '../lifetime/world.ts'
import { inOwnNetwork, missingForNetwork } from '../servers/network.ts'
import { loudly } from '../support/go-program.ts'
import { addPostgresToPath } from '../support/needs.ts'

t.setTimeout(900_000)
addPostgresToPath()
const missing = missingForNetwork({ needsRoot: true }) ?? needsFaketime.skip ?? (which('initdb') ? undefined : 'it needs PostgreSQL')

t.test('a replication stream outlives two certificates of each proxy', { skip: loudly(missing) }, async t => {
  let printed = ''
  await inOwnNetwork(join(import.meta.dirname, 'replication-main.js'), [], text => (printed += text), { needsRoot: true })
  t.strictSame(printed.trim().split('\n'), [
    'the vendor calls over reverse sessions',
    'hour 68: replicated on the first connection',
    'hour 136: replicated on the first connection',
    'hour 160: replicated on the first connection',
  ])
})
