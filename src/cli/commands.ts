/**
 * All commands, in the order of the help. Each group is a file that is loaded only when its command is used: this saves start time, and memory in
 * proxies.
 */
import type { CommandGroup } from './command.ts'

export const commands: readonly CommandGroup[] = [
  { names: ['agent'], listed: ['agent [options]', "Run a cluster's agent"], load: async () => (await import('./agent.ts')).registerAgent },
  {
    names: ['dev'],
    listed: ['dev [options]', 'Run two peered clusters with a web and an api app in one process'],
    load: async () => (await import('./dev/dev.ts')).registerDev,
  },
  {
    names: ['sidecar'],
    listed: ['sidecar [options]', 'Run the sidecar of a service'],
    load: async () => (await import('./sidecar.ts')).registerSidecar,
  },
  {
    names: ['gateway'],
    listed: ['gateway [options]', 'Register and run a gateway'],
    load: async () => (await import('./gateway.ts')).registerGateway,
  },
  {
    names: ['run'],
    listed: ['run [options] [child...]', 'Run a program with its sidecar'],
    load: async () => (await import('./run.ts')).registerRun,
  },
  {
    names: ['peering'],
    listed: ['peering', 'Create and manage peerings with other clusters'],
    load: async () => (await import('./peering.ts')).registerPeering,
  },
  {
    names: ['config'],
    listed: ['config', 'Read and write config entries'],
    load: async () => (await import('./config.ts')).registerConfig,
  },
  {
    names: ['services'],
    listed: ['services', 'Register services with the agent, and export them to peers and partitions'],
    load: async () => (await import('./services.ts')).registerServices,
  },
  { names: ['catalog'], load: async () => (await import('./catalog.ts')).registerCatalog },
  {
    names: ['intention'],
    listed: ['intention', 'Allow and deny calls between services'],
    load: async () => (await import('./intention.ts')).registerIntention,
  },
  { names: ['kv'], load: async () => (await import('./kv.ts')).registerKv },
  { names: ['lock'], load: async () => (await import('./lock/lock.ts')).registerLock },
  { names: ['watch'], load: async () => (await import('./watch.ts')).registerWatch },
  { names: ['event'], load: async () => (await import('./event.ts')).registerEvent },
  { names: ['members'], load: async () => (await import('./members.ts')).registerMembers },
  { names: ['join-token'], load: async () => (await import('./join-token.ts')).registerJoinToken },
  {
    names: ['why'],
    listed: ['why [options] [call...]', 'Explain step by step what happens to a call'],
    load: async () => (await import('./why.ts')).registerWhy,
  },
  {
    names: ['tap'],
    listed: ['tap [options] <source> [destination]', 'Show the requests of a service as they pass'],
    load: async () => (await import('./tap.ts')).registerTap,
  },
  {
    names: ['top'],
    listed: ['top [options] [service...]', 'Show the rates, errors, latency and problems of the mesh'],
    load: async () => (await import('./top/top.ts')).registerTop,
  },
  {
    names: ['whatif'],
    listed: ['whatif [options] [file]', 'Show which calls would get a different result if config entries were written or deleted'],
    load: async () => (await import('./whatif.ts')).registerWhatif,
  },
  { names: ['partition'], load: async () => (await import('./partition.ts')).registerPartition },
  { names: ['info'], load: async () => (await import('./info.ts')).registerInfo },
  { names: ['snapshot'], load: async () => (await import('./snapshot.ts')).registerSnapshot },
  { names: ['operator'], load: async () => (await import('./operator.ts')).registerOperator },
  { names: ['connect'], listed: ['connect', 'Manage the mesh'], load: async () => (await import('./connect.ts')).registerConnect },
  {
    names: ['reload', 'leave', 'join', 'force-leave', 'monitor', 'maint'],
    load: async () => (await import('./lifecycle.ts')).registerLifecycle,
  },
  { names: ['acl'], load: async () => (await import('./acl.ts')).registerAcl },
  { names: ['login', 'logout'], load: async () => (await import('./login.ts')).registerLogin },
  {
    names: ['validate'],
    listed: ['validate [options] [files...]', "Check an agent's configuration"],
    load: async () => (await import('./validate.ts')).registerValidate,
  },
  { names: ['keygen'], load: async () => (await import('./keygen.ts')).registerKeygen },
  { names: ['tls'], load: async () => (await import('./tls.ts')).registerTls },
  { names: ['version'], load: async () => (await import('./version.ts')).registerVersion },
]
