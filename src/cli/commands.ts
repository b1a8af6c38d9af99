/**
 * Lists all commands. Each group of commands is a file that is loaded only when one of them is used, which saves start-up time, and memory
 * in proxies.
 */
import type { CommandGroup } from './command.ts'

export const commands: readonly CommandGroup[] = [
  {
    names: ['up'],
    listed: ['up [options]', 'Set up this host for sharing, or apply an upgrade'],
    load: async () => (await import('./commands/up/up.ts')).registerUp,
  },
  {
    names: ['down'],
    listed: ['down [options]', 'Stop sharing on this host, or remove its set-up'],
    load: async () => (await import('./commands/up/down.ts')).registerDown,
  },
  { names: ['keep-names'], load: async () => (await import('./commands/up/names/keep-names.ts')).registerKeepNames },
  {
    names: ['apply'],
    listed: ['apply [options] <path>', 'Share and import what a YAML file or a directory lists'],
    load: async () => (await import('./commands/sharing/apply.ts')).registerApply,
  },
  { names: ['invite', 'accept'], load: async () => (await import('./commands/peering/invite.ts')).registerInvite },
  {
    names: ['agent'],
    listed: ['agent [options]', "Run a cluster's agent"],
    load: async () => (await import('./commands/cluster/agent/agent.ts')).registerAgent,
  },
  {
    names: ['dev'],
    listed: ['dev [options]', 'Run two peered clusters with a web and an api app in one process'],
    load: async () => (await import('./commands/dev/dev.ts')).registerDev,
  },
  {
    names: ['sidecar'],
    listed: ['sidecar [options]', 'Run the sidecar of a service'],
    load: async () => (await import('./commands/proxies/sidecar.ts')).registerSidecar,
  },
  {
    names: ['gateway'],
    listed: ['gateway [options]', 'Register and run a gateway'],
    load: async () => (await import('./commands/proxies/gateway.ts')).registerGateway,
  },
  {
    names: ['run'],
    listed: ['run [options] [child...]', 'Run a program with its sidecar'],
    load: async () => (await import('./commands/proxies/run.ts')).registerRun,
  },
  {
    names: ['peering'],
    listed: ['peering', 'Create and manage peerings with other clusters'],
    load: async () => (await import('./commands/peering/peering.ts')).registerPeering,
  },
  {
    names: ['guest'],
    listed: ['guest', 'Let partners without a mesh call shared services with client certificates'],
    load: async () => (await import('./commands/sharing/guest/guest.ts')).registerGuest,
  },
  { names: ['share', 'unshare', 'remove-app'], load: async () => (await import('./commands/sharing/share.ts')).registerShare },
  { names: ['import', 'unimport'], load: async () => (await import('./commands/sharing/import.ts')).registerImport },
  {
    names: ['resolve'],
    listed: ['resolve [options] <target>', "Print this host's address for a peer's service, or the service behind an address"],
    load: async () => (await import('./commands/sharing/resolve/resolve.ts')).registerResolve,
  },
  {
    names: ['config'],
    listed: ['config', 'Read and write config entries'],
    load: async () => (await import('./commands/catalog/config/config.ts')).registerConfig,
  },
  {
    names: ['services'],
    listed: ['services', 'Register services with the agent, and export them to peers and partitions'],
    load: async () => (await import('./commands/catalog/services.ts')).registerServices,
  },
  { names: ['catalog'], load: async () => (await import('./commands/catalog/catalog.ts')).registerCatalog },
  {
    names: ['intention'],
    listed: ['intention', 'Allow and deny calls between services'],
    load: async () => (await import('./commands/access/intention/intention.ts')).registerIntention,
  },
  { names: ['kv'], load: async () => (await import('./commands/catalog/kv/kv.ts')).registerKv },
  { names: ['lock'], load: async () => (await import('./commands/catalog/lock/lock.ts')).registerLock },
  { names: ['watch'], load: async () => (await import('./commands/catalog/watch.ts')).registerWatch },
  { names: ['event'], load: async () => (await import('./commands/catalog/event.ts')).registerEvent },
  { names: ['members'], load: async () => (await import('./commands/cluster/members.ts')).registerMembers },
  { names: ['join-token'], load: async () => (await import('./commands/cluster/join-token.ts')).registerJoinToken },
  {
    names: ['status'],
    listed: ['status [options] [partner]', 'Show each partner: its connection, shares, last call and problems'],
    load: async () => (await import('./commands/diagnostics/status.ts')).registerStatus,
  },
  {
    names: ['replace-keys'],
    listed: ['replace-keys [options]', 'Replace the keys of this host, after it was copied'],
    load: async () => (await import('./commands/up/replace-keys.ts')).registerReplaceKeys,
  },
  {
    names: ['debug'],
    listed: ['debug [options] [partner]', "Write a report without secrets, for a partner's support"],
    load: async () => (await import('./commands/diagnostics/debug/debug.ts')).registerDebug,
  },
  { names: ['ui'], load: async () => (await import('./commands/diagnostics/ui.ts')).registerUi },
  {
    names: ['check'],
    listed: ['check [options]', 'Check the agent, certificates, clocks, backups, peers and shares'],
    load: async () => (await import('./commands/diagnostics/check/check.ts')).registerCheck,
  },
  {
    names: ['why'],
    listed: ['why [options] [call...]', 'Explain step by step what happens to a call'],
    load: async () => (await import('./commands/diagnostics/why/why.ts')).registerWhy,
  },
  {
    names: ['tap'],
    listed: ['tap [options] <source> [destination]', 'Stream the live requests of a service'],
    load: async () => (await import('./commands/diagnostics/tap.ts')).registerTap,
  },
  {
    names: ['top'],
    listed: ['top [options] [service...]', 'Show the rates, errors, latency and problems of the mesh'],
    load: async () => (await import('./commands/diagnostics/top/top.ts')).registerTop,
  },
  {
    names: ['load'],
    listed: ['load [options] [target]', 'Send HTTP or gRPC requests to a service, and report throughput and latency'],
    load: async () => (await import('./commands/diagnostics/load/load.ts')).registerLoad,
  },
  {
    names: ['audit'],
    listed: ['audit [options] [kind] [name]', 'Show who changed peerings, intentions, tokens and the CA'],
    load: async () => (await import('./commands/access/audit.ts')).registerAudit,
  },
  {
    names: ['whatif'],
    listed: ['whatif [options] [files...]', 'Show which calls would get a different result if config entries were written or deleted'],
    load: async () => (await import('./commands/diagnostics/whatif.ts')).registerWhatif,
  },
  { names: ['drain'], load: async () => (await import('./commands/cluster/drain.ts')).registerDrain },
  { names: ['evict'], load: async () => (await import('./commands/cluster/evict.ts')).registerEvict },
  { names: ['partition'], load: async () => (await import('./commands/cluster/partition.ts')).registerPartition },
  { names: ['info'], load: async () => (await import('./commands/cluster/info.ts')).registerInfo },
  { names: ['snapshot'], load: async () => (await import('./commands/cluster/snapshot.ts')).registerSnapshot },
  { names: ['operator'], load: async () => (await import('./commands/cluster/operator/operator.ts')).registerOperator },
  {
    names: ['connect'],
    listed: ['connect', 'Manage the mesh'],
    load: async () => (await import('./commands/proxies/connect/connect.ts')).registerConnect,
  },
  {
    names: ['reload', 'leave', 'join', 'force-leave', 'monitor', 'maint'],
    load: async () => (await import('./commands/cluster/lifecycle.ts')).registerLifecycle,
  },
  { names: ['acl'], load: async () => (await import('./commands/access/acl/acl.ts')).registerAcl },
  { names: ['login', 'logout'], load: async () => (await import('./commands/access/login.ts')).registerLogin },
  {
    names: ['validate'],
    listed: ['validate [options] [files...]', "Check an agent's configuration, or config entries"],
    load: async () => (await import('./commands/cluster/agent/validate.ts')).registerValidate,
  },
  { names: ['preflight'], load: async () => (await import('./commands/kubernetes/preflight.ts')).registerPreflight },
  { names: ['inject'], load: async () => (await import('./commands/kubernetes/inject.ts')).registerInject },
  { names: ['pod-proxy'], load: async () => (await import('./commands/kubernetes/pod-proxy.ts')).registerPodProxy },
  { names: ['keygen'], load: async () => (await import('./commands/cluster/keygen.ts')).registerKeygen },
  { names: ['tls'], load: async () => (await import('./commands/cluster/tls.ts')).registerTls },
  { names: ['completion'], load: async () => (await import('./commands/completion.ts')).registerCompletion },
  { names: ['version'], load: async () => (await import('./commands/version.ts')).registerVersion },
]
