/** Checks the prerequisites that scripts/benchmarks.js lists for a benchmark, before anything is started. */
import { spawnSync } from 'node:child_process'
import { networkUnavailable } from '../wan/network.ts'
import { hasProc } from './process.ts'
import { findEnvoy, which } from './programs.ts'

/** The Debian packages whose name differs from that of their program. */
const packages: Record<string, string> = {
  h2load: 'nghttp2-client',
  ip: 'iproute2',
  nft: 'nftables',
  dig: 'dnsutils',
  setpriv: 'util-linux',
  nice: 'coreutils',
  sh: 'dash',
}

const isMissing = (command: string, ...args: string[]) => spawnSync(command, args).status !== 0

/** Each returns what is missing and how to get it, or a false value. */
const probes: Record<string, () => string | false | undefined> = {
  linux: () => !hasProc() && 'Linux, because it reads CPU time from /proc',
  etcd: () =>
    isMissing(process.env['ETCD_BIN'] ?? 'etcd', '--version') && 'etcd in the PATH: install etcd-server, or name it with ETCD_BIN',
  envoy: () => !findEnvoy() && 'Envoy in the PATH: install it, or name it with ENVOY_BIN',
  namespaces: () =>
    isMissing('unshare', '--net', '--mount', '--pid', '--fork', '--mount-proc', process.execPath, '--version') &&
    'root with the right to create namespaces, and unshare in the PATH: install util-linux, and use sudo',
  wan: networkUnavailable,
}

const missingProgram = (name: string) => !which(name) && `${name} in the PATH: install ${packages[name] ?? name}`

export function missingPrerequisites(needs: readonly string[]): string[] {
  return needs.flatMap(need => (probes[need] ?? (() => missingProgram(need)))() || [])
}
