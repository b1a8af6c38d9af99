// Addresses that are left to the host: templates, and what is advertised when there are several.
import type { NetworkInterfaceInfo } from 'node:os'
import t from 'tap'
import { loadConfig } from '../../../src/agent/config/load.ts'
import type { HostNetwork } from '../../../src/lib/net/host-network.ts'

const of = (address: string, bits: number): NetworkInterfaceInfo => {
  const rest = { netmask: '', mac: '', internal: address === '127.0.0.1' || address === '::1', cidr: `${address}/${bits}` }
  return address.includes(':') ? { ...rest, address, family: 'IPv6', scopeid: 0 } : { ...rest, address, family: 'IPv4' }
}

/** Docker's bridge comes first, as the system may list it; eth0 has the default route, eth1 one with a higher metric. */
const network: HostNetwork = {
  interfaces: {
    lo: [of('127.0.0.1', 8), of('::1', 128)],
    docker0: [of('172.17.0.1', 16)],
    eth1: [of('192.168.7.5', 24)],
    eth0: [of('10.2.0.9', 16), of('fd00::9', 64), of('fe80::1', 64)],
    wan0: [of('8.8.4.4', 24)],
  },
  routes: [
    'Iface\tDestination\tGateway \tFlags\tRefCnt\tUse\tMetric\tMask\t\tMTU\tWindow\tIRTT',
    'eth1\t00000000\t0107A8C0\t0003\t0\t0\t200\t00000000\t0\t0\t0',
    'eth0\t00000000\t0100020A\t0003\t0\t0\t100\t00000000\t0\t0\t0',
    'docker0\t000011AC\t00000000\t0001\t0\t0\t0\t0000FFFF\t0\t0\t0',
  ].join('\n'),
  routes6: `${'0'.repeat(32)} 00 ${'0'.repeat(32)} 00 fd000000000000000000000000000001 00000400 00000001 00000000 00000003     eth0\n`,
}
const settled = (flags: Record<string, unknown>, host = network) => loadConfig({ flags: { data_dir: '/nowhere', ...flags } }, host)

t.test('the address of the default route is advertised, with a list of the others', t => {
  const { advertiseAddr, warnings } = settled({})
  t.equal(advertiseAddr, '10.2.0.9')
  t.same(warnings, [
    'advertise_addr is not set and this host has 3 addresses that other hosts may reach: 10.2.0.9 (eth0, default route), 172.17.0.1 (docker0), 192.168.7.5 (eth1); the agent advertises 10.2.0.9. Set advertise_addr to choose another',
  ])
  t.same(settled({ advertise_addr: '192.168.7.5' }).warnings, [])
  const one = { ...network, interfaces: { lo: network.interfaces['lo'], eth0: network.interfaces['eth0'] } }
  t.match(settled({}, one), { advertiseAddr: '10.2.0.9', warnings: { length: 0 } })
  t.equal(settled({}, { interfaces: { lo: network.interfaces['lo'] }, routes: '', routes6: '' }).advertiseAddr, '127.0.0.1')
  const open = { ...network, interfaces: { eth0: [of('8.8.4.4', 24)] } }
  t.match(settled({}, open), {
    advertiseAddr: '127.0.0.1',
    warnings: [/^advertise_addr is not set and this host has no private address.*to 8\.8\.4\.4 for/],
  })
  t.equal(settled({ advertise_addr: '{{ GetInterfaceIP "eth9" }}' }).advertiseAddr, '10.2.0.9')
  const six = { ...network, interfaces: { eth1: [of('2001:db8::7', 64)], eth0: [of('2001:db8::9', 64)] } }
  t.equal(settled({ bind_addr: '::' }, six).advertiseAddr, '2001:db8::9')
  t.end()
})

t.test('an address that nobody can dial is not advertised', t => {
  for (const any of ['0.0.0.0', '::', '0:0::0']) {
    const { advertiseAddr, advertiseAddrWan, advertiseAddrIpv6, warnings } = settled({
      advertise_addr: any,
      advertise_addr_wan: any,
      advertise_addr_ipv6: any,
      bind_addr: '192.168.7.5',
    })
    t.same(advertiseAddr, '192.168.7.5', `${any}: the bind address is advertised instead`)
    t.same(advertiseAddrWan, '192.168.7.5', `${any}: it is also the WAN address`)
    t.same(advertiseAddrIpv6, undefined, `${any}: no IPv6 address is advertised`)
    const ignored = `${any} means every address of a host, so others cannot dial it; it is ignored. Write one address, or leave the key out`
    t.same(
      warnings,
      ['advertise_addr', 'advertise_addr_ipv6', 'advertise_addr_wan'].map(key => `${key} ${ignored}`),
    )
  }
  t.match(settled({ advertise_addr: '0.0.0.0' }), { advertiseAddr: '10.2.0.9', advertiseAddrWan: '10.2.0.9' })
  t.match(settled({ bind_addr: '0:0::0' }), { advertiseAddr: '10.2.0.9' })
  t.end()
})

t.test('templates give the addresses that Consul’s give', t => {
  const cases: [string, string][] = [
    ['{{ GetPrivateIP }}', '10.2.0.9'],
    ['{{GetPublicIP}}', '8.8.4.4'],
    ['{{ GetInterfaceIP "eth1" }}', '192.168.7.5'],
    ['{{ GetAllInterfaces | include "network" "192.168.0.0/16" | attr "address" }}', '192.168.7.5'],
    ['{{ GetPrivateInterfaces | exclude "name" "eth.*" | attr "address" }}', '172.17.0.1'],
    ['{{ GetDefaultInterfaces | include "type" "IPv6" | include "flags" "forwardable|up" | attr "address" }}', 'fd00::9'],
    ['{{ GetPrivateInterfaces | include "type" "ipv4" | sort "-address" | limit 1 | join "address" " " }}', '192.168.7.5'],
    [' 10.0.0.1 ', '10.0.0.1'],
  ]
  for (const [text, address] of cases) t.equal(settled({ bind_addr: text }).advertiseAddr, address, text)
  const refused: [string, RegExp][] = [
    ['{{ GetInterfaceIP "eth9" }}', /^bind_addr: this host has no such address in "{{ GetInterfaceIP/],
    ['{{ GetPrivateIp }}', /^bind_addr: unknown template function GetPrivateIp in/],
    ['{{ GetAllInterfaces | include "rfk" "1" }}', /unknown attribute rfk/],
    ['{{ GetAllInterfaces }}', /a template that yields no string/],
    ['localhost', /bind_addr: must be an IP address/],
  ]
  for (const [text, message] of refused) t.throws(() => settled({ bind_addr: text }), message, text)
  t.end()
})

t.test('the example encrypt key of earlier manuals is refused for a new cluster, and accepted with a warning for an existing one', t => {
  const encrypt = 'bWFrZSB5b3VyIG93biBieTogaXN0aG11cyBrZXlnZW4='
  t.throws(() => settled({ encrypt, bind_addr: '127.0.0.1' }), /^encrypt is the example of the documentation.*isthmus keygen/)
  t.match(settled({ encrypt, bind_addr: '127.0.0.1', data_dir: t.testdir({ store: {} }) }).warnings, [
    /^encrypt is the example of the documentation/,
  ])
  t.same(settled({ encrypt: Buffer.alloc(32, 1).toString('base64'), bind_addr: '127.0.0.1' }).warnings, [])
  t.end()
})

t.test('client_addr may name several addresses, and none of this host', t => {
  const { listeners, moreListeners } = settled({ client_addr: '127.0.0.1 ::1', addresses: { dns: '127.0.0.2' } })
  t.match(listeners, { http: { host: '127.0.0.1', port: 8500 }, dns: { host: '127.0.0.2', port: 8600 } })
  t.same(moreListeners, { https: [], http: [{ host: '::1', port: 8500 }], dns: [], grpc: [], grpcTls: [] })
  const grpc = settled({ addresses: { grpc: '127.0.0.1 127.0.0.2', grpc_tls: '127.0.0.3 127.0.0.4' }, ports: { grpc: 8502 } })
  t.match(grpc.listeners, { grpc: { host: '127.0.0.1', port: 8502 }, grpcTls: { host: '127.0.0.3', port: 8503 } })
  t.match(grpc.moreListeners, { grpc: [{ host: '127.0.0.2', port: 8502 }], grpcTls: [{ host: '127.0.0.4', port: 8503 }] })
  const closed = settled({ client_addr: '{{ GetInterfaceIP "eth9" }}', advertise_addr: '10.2.0.9' })
  t.match(closed, {
    listeners: { http: undefined, dns: undefined },
    warnings: ['client_addr names no address of this host: HTTP and DNS are closed'],
  })
  t.throws(() => settled({ secure: false, client_addr: '127.0.0.1 10.2.0.9' }), /client_addr 10\.2\.0\.9 is not a loopback address/)
  t.end()
})
