/** `isthmus connect dns-config`: prints or installs the snippet with which the host's resolver forwards `.consul` and the imported hosts. */
import { Argument, Option, type Command } from 'commander'
import { spawnSync } from 'node:child_process'
import { existsSync, mkdirSync, readFileSync } from 'node:fs'
import { isIP } from 'node:net'
import { dirname } from 'node:path'
import type { AgentClient } from '../../../../api-client/client.ts'
import { hostPort, type HostPort } from '../../../../lib/net/address.ts'
import { messageOf } from '../../../../lib/errors.ts'
import { replaceFile } from '../../../../lib/host/replace-file.ts'
import { decode } from '../../../../lib/shape.ts'
import { UserError } from '../../../../lib/user-error.ts'
import { ImportedServices } from '../../../../mesh/config/imported-services.ts'
import { domainOf } from '../../../../mesh/names/imported-hosts.ts'
import { importedHosts } from '../../../../mesh/authorization/imports.ts'
import { captureAddress, capturePorts } from '../../../../mesh/plan/transparent.ts'
import { parseHostPort } from '../../../address.ts'
import { agentCommand, say } from '../../../command.ts'
import type { CliContext } from '../../../context.ts'
import { printNotes } from '../../../known-names.ts'

/** The supported resolvers, keyed by the name of their systemd unit. */
const resolvers = {
  'systemd-resolved': {
    file: '/etc/systemd/resolved.conf.d/isthmus.conf',
    snippet: ({ host, port }: HostPort, domains: string[]) => `[Resolve]\nDNS=${hostPort(host, port)}\nDomains=~${domains.join(' ~')}\n`,
  },
  dnsmasq: {
    file: '/etc/dnsmasq.d/isthmus.conf',
    snippet: ({ host, port }: HostPort, domains: string[]) => domains.map(each => `server=/${each}/${host}#${port}\n`).join(''),
  },
}

interface Flags {
  service?: string
  server?: HostPort
  install?: boolean
}

export function registerDnsConfig(connect: Command, context: CliContext): void {
  const description = "Make the host's resolver forward names in .consul, and with --service also imported hosts"
  agentCommand<Flags>(connect, 'dns-config', description, context, async ({ flags, args, client }) => {
    const name = args[0] as keyof typeof resolvers
    const { service, server = { host: '127.0.0.1', port: 8600 }, install } = flags
    if (isIP(server.host) === 0) throw new UserError('--server must be an IP address with a port')
    const { file, snippet } = resolvers[name]
    // Forward the imported hosts only to a service's sidecar, because the agent does not resolve them.
    const text =
      service === undefined
        ? snippet(server, ['consul'])
        : snippet({ host: captureAddress(service), port: capturePorts.stubZone }, ['consul', ...(await importedDomains(client, context))])
    const conflict = name === 'systemd-resolved' ? conflictInResolved(file, text) : undefined
    if (conflict && install) throw new UserError(conflict)
    if (conflict) context.stderr.write(`Warning: ${conflict}\n`)
    printNotes(context, [`every client of ${name}, also on another host, can look up the same mesh names as this host`])
    if (!install) return void context.stdout.write(`# ${file}\n${text}`)
    try {
      mkdirSync(dirname(file), { recursive: true })
      replaceFile(file, text, 0o644)
    } catch (error) {
      throw new UserError(`cannot write ${file} (${messageOf(error)}): run this as root`, 1, { cause: error })
    }
    const { status, stderr } = spawnSync('systemctl', ['restart', name], { encoding: 'utf8' })
    if (status !== 0)
      throw new UserError(`wrote ${file}, but cannot restart ${name} (${stderr?.trim() ?? 'no systemctl'}): restart it yourself`)
    say(context, `Wrote ${file} and restarted ${name}. To undo this, delete the file and restart it again.`)
  })
    .addArgument(new Argument('<resolver>', 'the resolver of this host').choices(Object.keys(resolvers)))
    .addOption(
      new Option('--service <name>', 'forward to the transparent sidecar of this service, which needs no DNS token').conflicts('server'),
    )
    .option('--server <address>', "ip:port of the agent's DNS; default: 127.0.0.1:8600", parseHostPort)
    .option('--install', 'write the file and restart the resolver, instead of printing it')
}

/**
 * Returns the domains of the imported hosts. An unreachable agent causes only a warning, because this command may run before the agent
 * does, for example during an image build.
 */
async function importedDomains(client: AgentClient, context: CliContext): Promise<string[]> {
  try {
    const entries = (await client.json('GET', '/v1/config/imported-services')).flatMap(each => {
      const decoded = decode(ImportedServices, each)
      return decoded.ok ? decoded.value : []
    })
    if (client.wasFiltered) throw new UserError('the token needs mesh:read')
    return [...new Set(importedHosts(entries).map(domainOf))]
  } catch (error) {
    context.stderr.write(`Warning: imported hosts are left out, because they cannot be read: ${messageOf(error)}\n`)
    return []
  }
}

/**
 * Returns why the snippet would not work, if so. systemd-resolved treats all global DNS servers as equivalent, so the host's other servers
 * must be configured on network links.
 */
function conflictInResolved(file: string, snippet: string): string | undefined {
  const { status, stdout } = spawnSync('resolvectl', ['dns'], { encoding: 'utf8', timeout: 5000 })
  if (status !== 0) return undefined
  const own = snippet + (existsSync(file) ? readFileSync(file, 'utf8') : '')
  const [global = '', ...links] = stdout.replace(/^Global:/, '').split(/^Link [^)]*\):/m)
  const others = global.split(/\s+/).filter(server => server !== '' && !own.includes(`=${server}\n`))
  if (others.length === 0 && links.join('').trim() !== '') return undefined
  const cause =
    others.length > 0
      ? `has the global DNS server ${others[0]}, which would get queries for .consul`
      : 'has no DNS server on a network link'
  return `systemd-resolved ${cause}: configure the host's DNS servers on its network links, or use redirect-traffic --dns instead`
}
