// The benchmarks that scripts/bench.js lists and runs. A command has the arguments for Node.
// `needs` names the prerequisites of bench/machine/prerequisites.ts. Any other word in it is a program.
const at = (path, what, needs = 'linux') => ({ commands: [`dist/bench/${path}.js`], what, needs })
const fleetNeeds = 'linux namespaces sh ip mount nice'

export const benchmarks = {
  quick: at('quick/main', 'the default: routing decisions and a peered call, in about two minutes', ''),
  production: at('production/main', 'proxies and agents with everything on, beside nginx, HAProxy, Envoy and Consul', 'linux etcd'),
  breadth: {
    commands: ['dist/bench/operations/main.js', 'dist/bench/path/calls/main.js'],
    what: '`operations` and then `calls`',
    needs: 'linux bash',
  },
  operations: at('operations/main', 'CPU of each request, command and UI view of an agent, beside Consul, worst first', 'linux bash'),
  calls: at('path/calls/main', 'CPU of a sidecar pair for 14 kinds of call, beside Envoy, worst first'),
  path: at('path/main', 'CPU per request or connection of a sidecar pair, beside other proxies'),
  latency: {
    // The load generator runs in this process, so its own garbage collections must be rare.
    commands: ['--expose-gc --min-semi-space-size=64 --max-semi-space-size=64 --no-memory-reducer dist/bench/latency/main.js'],
    what: 'latency percentiles of newly started proxies at 20 to 2,000 requests/s, beside Envoy and nginx',
    needs: 'linux',
  },
  handshake: at('peers/handshake', 'CPU of a full mutual TLS handshake, beside a bare Node TLS pair'),
  shared: at('shared-sidecar', 'CPU and PSS of 20 new sidecars and of `sidecar --all`, beside nginx and Envoy'),
  neighbour: at('noisy-neighbour', 'latency of a quiet service beside a flooded one', 'linux wrk h2load'),
  'by-name': at('by-name', 'calls by name, beside listed upstreams', 'linux namespaces sh ip mount nft setpriv curl dig wrk'),
  'first-calls': at('first-calls', 'CPU of a first call to a name with 10 and 1,000 names in use, and of the idle caller'),
  wan: at('wan/main', 'calls between clusters over emulated WAN links, beside plain TCP and Envoy', 'linux wan'),
  routing: at('routing/main', 'good calls while instances and peers fail but pass their checks, beside Consul with Envoy', 'linux wan'),
  failover: at('failover/main', 'good calls in simulated clusters with capacities and queues, beside no failover', ''),
  micro: at('micro/main', 'nanoseconds per decision of the pure functions', ''),
  control: at('control/main', 'DNS and health queries per CPU-second, and replication to a peer, beside Consul'),
  acl: at('acl-cost', 'CPU of an agent with ACLs, beside the same without'),
  size: at('size', 'an agent with 50,000 instances, 10,000 intentions and 100 peers, beside a tenth of each'),
  guests: at('guests', 'CPU of a handshake and of a share, and memory, with 10 and 1,000 guests'),
  hub: at('peers/hub', 'CPU of a share, a new peer and a root rotation at a hub with 10, 100 and 1,000 peers'),
  groups: at(
    'peers/groups',
    "adding a member to a sameness group, and a caller's connections and memory, with 20 and 200 members and services",
  ),
  fleet: at(
    'fleet/main',
    "a vendor's traffic, CPU and memory for 10, 100 and 1,000 idle customers, its restart and upgrade; one customer's trouble",
    fleetNeeds,
  ),
  names: at('fleet/names', 'the first call to a name of `up --dns`, with 10 and 200 customers', `${fleetNeeds} nft`),
  files: at('files', '`isthmus apply` with a file for each of 100 and 1,000 customers; --ports adds an imported port to each'),
  entries: at('entries', '`config write` for a directory of 2,000 entries, on LMDB and on etcd', 'linux etcd'),
  partitions: at('partitions', '200 admin partitions of 100 services, beside the same services in one'),
  hosts: at('hosts/main', 'the cost to a server of 1,000 client agents'),
  'hosts-failover': at('hosts/several', '1,000 client agents whose server stops', 'linux etcd'),
  'name-memory': { commands: ['--expose-gc dist/bench/name-memory.js'], what: 'memory of a client agent for 10,000 DNS names', needs: '' },
  servers: at('servers/main', 'writes, health changes and failover of three servers on etcd, beside Consul', 'linux etcd'),
  envoys: at('envoys/main', 'an agent with 1,000 services and 20 Envoys, beside Consul', 'linux envoy'),
  kubernetes: {
    commands: ['dist/bench/kubernetes/changes.js', 'dist/test/kubernetes/cluster/main.js dist/bench/kubernetes/memory.js'],
    what: 'an endpoint change with 200 and with 2,000 pods, and the memory of a sidecar per port and name',
    needs: 'linux',
  },
  start: at('start/main', 'CPU for the start of an agent and for short commands, beside a bare Node and Consul', 'linux bash'),
  ui: at('ui/main', 'the web UI with 5,000 services in Chromium, and the cost of 50 open pages', 'linux chromium'),
  targets: { commands: ['scripts/test.js --timed'], what: 'the tests that have latency targets, one at a time', needs: '' },
}
