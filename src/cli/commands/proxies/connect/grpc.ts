/**
 * `isthmus connect grpc`: lets a gRPC client dial `xds:///NAME` without a proxy. The command writes the bootstrap, the certificate and the
 * CA roots that gRPC reads, and keeps them valid. No traffic passes through it.
 */
import { mkdirSync, mkdtempSync, rmSync } from 'node:fs'
import { tmpdir } from 'node:os'
import { join, resolve } from 'node:path'
import type { Command } from 'commander'
import { doing } from '../../../../api-client/errors.ts'
import { createLogger } from '../../../../lib/log.ts'
import { UserError } from '../../../../lib/user-error.ts'
import { fillPath } from '../../../../wire/api/path.ts'
import { Child } from '../../../process/child.ts'
import { agentCommand, say } from '../../../command.ts'
import type { CliContext } from '../../../context.ts'
import { GroupSignals } from '../../../process/group-signals.ts'
import { agentPlace, runToItsEnd, withGrpcFlags, type GrpcFlags } from './envoy-agent.ts'
import { proxyIdOf } from '../sidecar.ts'

interface Flags extends GrpcFlags {
  sidecarFor?: string
  proxyId?: string
  dir?: string
}

export function registerGrpc(connect: Command, context: CliContext): void {
  const command = agentCommand<Flags>(
    connect,
    'grpc',
    'Let a gRPC client dial xds:///NAME without a proxy',
    context,
    async ({ client, flags, args }) => {
      if (!flags.sidecarFor === !flags.proxyId) throw new UserError('give either --sidecar-for SERVICE_ID or --proxy-id PROXY_ID')
      if (args.length === 0 && flags.dir === undefined)
        throw new UserError('give a program after --, or --dir for the files of one that starts by itself')
      const proxyId = flags.proxyId || (await proxyIdOf(client, { for: flags.sidecarFor! }))
      const path = fillPath('/v1/agent/service/*', encodeURIComponent(proxyId))
      const { Kind, Proxy } = await doing(`reading the proxy ${proxyId}`, client.json('GET', path))
      if (Kind !== 'connect-proxy') throw new UserError(`${proxyId} is not a sidecar; give the service with --sidecar-for`)
      const agent = agentPlace(flags, await client.json('GET', '/v1/agent/self').catch(() => undefined), client, context)
      if (agent.caPem !== undefined)
        throw new UserError('gRPC clients reach the agent without TLS: set ports { grpc = 8502 }, and give --grpc-addr')
      const directory = flags.dir === undefined ? mkdtempSync(join(tmpdir(), 'isthmus-grpc-')) : resolve(flags.dir)
      mkdirSync(directory, { recursive: true, mode: 0o700 })
      const { GrpcFiles } = await import('./grpc-files.ts')
      const peers = (Proxy?.Upstreams ?? []).flatMap(each => each.DestinationPeer || [])
      const logger = createLogger({ level: 'warn' })
      const files = new GrpcFiles({ directory, proxyId, peers, agent, endpoint: client.endpoint, token: client.token ?? '', logger })
      try {
        const env = { GRPC_XDS_BOOTSTRAP: await files.written, GRPC_EXPERIMENTAL_XDS_SNI: 'true' }
        const options = { shell: false, env, stdin: 'inherit', ownGroup: false, descriptors: context.descriptors } as const
        if (args.length > 0) return await runToItsEnd(new Child(args, options, context), args[0]!, '', new GroupSignals())
        for (const [name, value] of Object.entries(env)) say(context, `${name}=${value}`)
        await new Promise(stop => process.once('SIGTERM', stop).once('SIGINT', stop))
      } finally {
        files.close()
        if (flags.dir === undefined) rmSync(directory, { recursive: true, force: true })
      }
    },
  )
    .argument('[program...]', 'after --: the program, which gets GRPC_XDS_BOOTSTRAP')
    .option('--sidecar-for <service-id>', 'id of a registered service; the upstreams of its sidecar can be dialled')
    .option('--proxy-id <id>', 'id of that sidecar')
    .option('--dir <directory>', 'where the files are written, with the token and the key; default: a temporary one')
  withGrpcFlags(command, false)
}
