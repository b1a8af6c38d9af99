// Envoy accepts only IP addresses for sinks and listeners.
import t from 'tap'
import { resolveHostNames } from '../../src/cli/commands/proxies/connect/envoy-host-names.ts'
import { CachingResolver } from '../../src/lib/dial/resolver.ts'

const at = (address: string) => ({ address: { socket_address: { address } } })
const resolver = new CachingResolver(undefined, async host => {
  if (host === 'known.test') return ['::1', '127.0.0.7']
  throw Object.assign(new Error('no such name'), { code: 'ENOTFOUND' })
})

t.test('names become addresses; an unknown sink is left out, and an unknown listener is an error', async t => {
  const warnings: string[] = []
  const context = { stderr: { write: (text: string) => void warnings.push(text) } }
  const bootstrap = (host: string, ...sinks: string[]) => ({
    admin: at(host),
    static_resources: { listeners: [at(host), at('::')] },
    stats_sinks: [...sinks, host].map(each => ({ typed_config: at(each) })),
  })
  const given = bootstrap('known.test', 'unknown.test')
  await resolveHostNames(given, context, resolver)
  t.same(given, bootstrap('127.0.0.7'))
  t.match(warnings, [/sink is disabled.*unknown\.test/])
  await t.rejects(resolveHostNames(bootstrap('unknown.test'), context, resolver), /cannot resolve unknown\.test/)
})
