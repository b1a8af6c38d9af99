/** Helpers for `connect envoy` and `connect grpc`: find the agent's xDS address, and run the program that is the xDS client. */
import type { GroupSignals } from '../../../process/group-signals.ts'
import { readdirSync, readFileSync, statSync } from 'node:fs'
import { join } from 'node:path'
import type { Command } from 'commander'
import { hostOfUrl } from '../../../../lib/net/address.ts'
import { messageOf } from '../../../../lib/errors.ts'
import { UserError } from '../../../../lib/user-error.ts'
import { parseHostPort } from '../../../address.ts'
import type { Child } from '../../../process/child.ts'
import type { AgentClient } from '../../../../api-client/client.ts'
import type { CliContext } from '../../../context.ts'
import { certificateBlocks } from '../../../../lib/tls/pem.ts'
import type { AgentSelf } from '../../../../wire/api/agent.ts'

export interface GrpcFlags {
  grpcAddr?: string
  grpcCaFile?: string
  grpcCaPath?: string
}

export function withGrpcFlags(command: Command, hasTls: boolean): void {
  const over = hasTls ? ', or with https:// its ports.grpc_tls' : ''
  command.option(
    '--grpc-addr <host:port>',
    `the agent's ports.grpc${over}, or unix://PATH of a socket that forwards to it; default: $CONSUL_GRPC_ADDR, or ask the agent`,
  )
  if (!hasTls) return
  command
    .option('--grpc-ca-file <file>', 'CA of the certificate at that port; default: $CONSUL_GRPC_CACERT, or the --ca-file of an HTTPS agent')
    .option('--grpc-ca-path <directory>', 'directory of such CA files; default: $CONSUL_GRPC_CAPATH, or the --ca-path of an HTTPS agent')
}

/** Returns the agent's xDS address, with `caPem` if it uses TLS. Pass undefined for `self` if the token may not read /v1/agent/self. */
export function agentPlace(
  flags: GrpcFlags,
  self: AgentSelf | undefined,
  client: AgentClient,
  { env, stderr }: CliContext,
): { address: string; port: number; socketPath?: string; caPem?: string } {
  const given = flags.grpcAddr ?? env['CONSUL_GRPC_ADDR']
  const { url, tls } = client.endpoint
  const ownCa = flags.grpcCaFile || flags.grpcCaPath || env['CONSUL_GRPC_CACERT'] || env['CONSUL_GRPC_CAPATH']
  const place = (host: string, port: number, isTls: boolean) => ({
    address: host === 'localhost' ? '127.0.0.1' : host,
    port,
    ...(isTls && { caPem: authorities(ownCa || tls?.caFile || tls?.caPath) }),
  })
  if (given?.startsWith('unix:')) {
    // Nomad forwards such a unix socket to the agent. The socket's path is relative to Envoy's working directory.
    const socketPath = given.replace(/^unix:(?:\/\/)?/, '')
    if (socketPath === '') throw new UserError(`${given} names no socket; write unix://PATH`)
    return { ...place('', 0, Boolean(ownCa)), socketPath }
  }
  if (given) {
    const { host, port } = parseHostPort(given.replace(/^https?:\/\//, ''))
    return place(host, port, given.startsWith('https:') || (!given.startsWith('http:') && Boolean(ownCa)))
  }
  const host = url.startsWith('unix:') ? '127.0.0.1' : hostOfUrl(url)
  if (self === undefined)
    stderr.write(
      `The token may not ask the agent for its gRPC port, so ${ownCa ? '8503 with' : '8502 without'} TLS is assumed. If that is wrong, give --grpc-addr.\n`,
    )
  const { Plaintext = -1, TLS = -1 } = self === undefined ? { Plaintext: ownCa ? -1 : 8502, TLS: 8503 } : (self.xDS?.Ports ?? {})
  if (TLS > 0 && (ownCa || (Plaintext < 0 && (tls?.caFile || tls?.caPath)))) return place(host, TLS, true)
  if (Plaintext < 0)
    throw new UserError('the agent has no port for xDS without TLS: set ports { grpc = 8502 } in its configuration, or give --grpc-ca-file')
  return place(host, Plaintext, false)
}

/** The certificates in a file, or in the files of a directory. */
export function authorities(path: string | undefined): string {
  if (!path) throw new UserError('TLS to the agent needs the CA of its certificate: give --grpc-ca-file, or set CONSUL_GRPC_CACERT')
  let text: string
  try {
    const files = statSync(path).isDirectory() ? readdirSync(path).map(name => join(path, name)) : [path]
    text = files.map(each => (statSync(each).isFile() ? readFileSync(each, 'utf8') : '')).join('\n')
  } catch (error) {
    throw new UserError(`cannot read the CA: ${messageOf(error)}`)
  }
  const certificates = certificateBlocks(text)
  if (certificates.length === 0) throw new UserError(`${path} holds no certificate in PEM; give the file of a CA`)
  return `${certificates.join('\n')}\n`
}

const passedOn = ['SIGTERM', 'SIGINT', 'SIGHUP', 'SIGUSR1'] as const

/**
 * Forwards signals to the program until it exits, and throws with its exit code if it fails. `ifMissing` is advice to append to the error
 * if the program cannot be started. Pass `group` if the program shares this process's process group, because the terminal then sends it
 * Ctrl-C directly.
 */
export async function runToItsEnd(child: Child, name: string, ifMissing = '', group?: GroupSignals): Promise<void> {
  child.guard()
  const passOn = (signal: NodeJS.Signals) => {
    if (signal === 'SIGINT' && group) void group.reachedGroup().then(hasIt => hasIt || child.kill(signal))
    else child.kill(signal)
  }
  for (const signal of passedOn) process.on(signal, passOn)
  const { code, problem } = await child.exited
  for (const signal of passedOn) process.off(signal, passOn)
  if (problem !== undefined) throw new UserError(code === 127 ? problem + ifMissing : `${name} has ended: ${problem}`, code)
}
