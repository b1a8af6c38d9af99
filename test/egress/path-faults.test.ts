/** `check` and `why --live` name the fault of a real router between two clusters, in network namespaces. */
import { spawnSync } from 'node:child_process'
import { join } from 'node:path'
import t from 'tap'
import { inOwnNetwork, missingForNetwork } from '../servers/network.ts'
import type { Diagnosis, Fault } from './path-faults.ts'

const skip = missingForNetwork() ?? (spawnSync('openssl', ['version']).error !== undefined && 'it needs openssl')

const expected: [Fault, code: string, text: string][] = [
  ['resetName', 'connection-reset', 'a firewall on the way resets them by their TLS server name'],
  ['resetBySidecar', 'wrong-sni', 'cannot reach an instance'],
  ['inspection', 'tls-intercepted', 'a certificate from "CN=Inspector"'],
  ['drop', 'gateway-unreachable', 'a firewall drops the packets silently'],
  ['mtu1450', 'path-mtu', 'MTU black hole'],
]
if (process.env['ISTHMUS_DEEP'])
  expected.push(
    ['dropData', 'packets-dropped', 'answers no data'],
    ['reject', 'gateway-unreachable', 'a firewall answers with a reset'],
    ['resetData', 'connection-reset', 'resets them at their first data'],
    ['mtu700', 'path-mtu', 'MTU black hole'],
    ['mtuOutbound', 'path-mtu', 'MTU black hole'],
  )

void t.test('each fault is named, once for all services', { skip }, async t => {
  let printed = ''
  const faults = ['none', ...expected.map(([fault]) => fault)]
  t.equal(await inOwnNetwork(join(import.meta.dirname, 'path-faults.js'), faults, text => (printed += text)), 0, 'the scene runs')
  const found = JSON.parse(printed) as Record<Fault, Diagnosis>
  t.equal(found.none.live.verdict, 'allow', 'the call works without a fault')
  t.strictSame(
    found.none.check.filter(each => each.State === 'failed'),
    [],
    'and nothing fails',
  )
  for (const [fault, code, text] of expected) {
    t.equal(found[fault].live.code, code, `why names ${fault}`)
    const failures = found[fault].check.filter(each => each.State === 'failed').map(each => each.Text)
    t.equal(failures.length, 1, `check has one failure for ${fault}: ${failures.join(' | ')}`)
    t.match(failures[0], 'api@west, books@west: ', 'with both services')
    t.match(failures[0], text)
  }
})
