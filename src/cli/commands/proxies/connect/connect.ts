/** `isthmus connect`: runs an Envoy or a gRPC client, sets up transparent proxying, and manages the CA. */
import type { Command } from 'commander'
import { registerCa } from './ca.ts'
import { registerEnvoy } from './envoy.ts'
import { registerGrpc } from './grpc.ts'
import { registerDnsConfig } from './dns-config.ts'
import { registerRedirectTraffic } from './redirect-traffic.ts'
import type { CliContext } from '../../../context.ts'

export function registerConnect(program: Command, context: CliContext): void {
  const connect = program.command('connect').description('Manage the mesh')
  registerEnvoy(connect, context)
  registerGrpc(connect, context)
  registerRedirectTraffic(connect, context)
  registerDnsConfig(connect, context)
  registerCa(connect, context)
}
