// Which hosts of a call count as virtual addresses.
import { execFileSync } from 'node:child_process'
import t from 'tap'
import { dialledVirtualAddress } from '../../../src/proxy/by-name/dialled-address.ts'

t.test('every notation of a virtual address is recognized, and nothing else', async t => {
  for (const host of ['240.0.0.1', '240.0.0.1.', '240.1', '0xF0000001', '4026531841', '0360.0.0.1', '::ffff:240.0.0.1', '::FFFF:f000:1'])
    t.equal(dialledVirtualAddress(host), '240.0.0.1', host)
  for (const host of ['239.255.255.255', '240.0.0.256', '240.example', '240.0.0.1.example', '240.face', '::240.0.0.1', '::1', '240', ''])
    t.equal(dialledVirtualAddress(host), undefined, host)
})

t.test('a host with its own address in the range leaves the range to its network', async t => {
  const script = `
    require('node:os').networkInterfaces = () => ({ eth0: [{ address: '240.10.0.7' }] })
    import(process.argv[1]).then(({ dialledVirtualAddress }) => process.stdout.write(String(dialledVirtualAddress('240.0.0.1'))))`
  const file = new URL('../../../src/proxy/by-name/dialled-address.js', import.meta.url).href
  t.equal(execFileSync(process.execPath, ['-e', script, file], { encoding: 'utf8' }), 'undefined')
})
