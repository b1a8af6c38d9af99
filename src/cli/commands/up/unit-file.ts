/** Writes the systemd units of `isthmus up`. They protect as those in examples/systemd do, but have fixed users, who can own any directory. */
import { dirname, resolve } from 'node:path'
import { systemAgentHome } from '../../../lib/host/own-agents.ts'
import { UserError } from '../../../lib/user-error.ts'
import type { Host, Part, Role } from './host.ts'
import { isHidden } from './installation.ts'
import { mallocSettings } from './malloc-settings.ts'

/** The first line of a unit, before the data directory. Only a unit with this line is ever replaced or removed. */
export const unitMark = '# Written by "isthmus up" for '

/** The name of the unit, and of the user of a role. */
export function unitName(part: Part): string {
  return `isthmus-${part}`
}

const protections = `NoNewPrivileges=yes
LockPersonality=yes
PrivateDevices=yes
PrivateTmp=yes
ProtectClock=yes
ProtectControlGroups=yes
ProtectHome=tmpfs
ProtectHostname=yes
ProtectKernelLogs=yes
ProtectKernelModules=yes
ProtectKernelTunables=yes
ProtectProc=invisible
ProtectSystem=strict
RemoveIPC=yes
RestrictAddressFamilies=AF_INET AF_INET6 AF_UNIX AF_NETLINK
RestrictNamespaces=yes
RestrictRealtime=yes
RestrictSUIDSGID=yes
SystemCallArchitectures=native
SystemCallErrorNumber=EPERM
SystemCallFilter=@system-service
UMask=0077`

/** Returns the lines that let a unit see Node, the program and the data directory. Throws if a unit cannot name one of the paths. */
function visiblePaths(host: Host, node: string, program: string, others: readonly string[] = []): string {
  const odd = [host.directory, node, program, ...others].find(path => !/^[\p{L}\d /_.@+~=,-]+$/u.test(path))
  if (odd) throw new UserError(`A systemd unit cannot name ${JSON.stringify(odd)}. Use a path without special characters.`)
  // An upgrade replaces the package's directory, so the mount must be above it.
  const installed = /^.*?\/node_modules(?=\/)/.exec(program)?.[0] ?? resolve(program, '../../..')
  return [node, installed, host.directory]
    .filter(isHidden)
    .map(path => `BindReadOnlyPaths=${words([path === node && path.endsWith('/bin/node') ? dirname(path) : path])}\n`)
    .join('')
}

export function unitFile(host: Host, role: Role, node: string, program: string): string {
  const backups = role === 'agent' ? [host.settings.backupDir ?? []].flat() : []
  const visible = visiblePaths(host, node, program, backups)
  const isAgent = role === 'agent'
  // Both --public and --listen may name a port below 1024.
  const capability = isAgent ? '' : 'CAP_NET_BIND_SERVICE'
  return `${unitMark}${host.directory}
# To change it: systemctl edit ${unitName(role)}
[Unit]
Description=isthmus ${role}
Wants=${isAgent ? 'network-online.target' : 'isthmus-agent.service'}
After=${isAgent ? 'network-online.target' : 'isthmus-agent.service'}
StartLimitIntervalSec=0

[Service]
Type=notify
NotifyAccess=all
${isAgent ? 'RuntimeDirectory=isthmus' : `Environment=ISTHMUS_HTTP_ADDR=${host.agentUrl} ISTHMUS_CACERT=${systemAgentHome}/ca.pem`}
Environment=${Object.entries(mallocSettings)
    .map(([name, value]) => `${name}=${value}`)
    .join(' ')}
EnvironmentFile=-${host.path('environment')}
ExecStart=${words([node, program, ...host.arguments(role)])}
ExecReload=/bin/sh -c 'kill -${isAgent ? 'HUP' : 'USR2'} $MAINPID'
Restart=always
RestartSec=1
TimeoutStopSec=60
LimitNOFILE=1048576
User=${unitName(role)}
CacheDirectory=${unitName(role)}
${isHidden(host.directory) ? 'BindPaths' : 'ReadWritePaths'}=${words([host.path(role)])}
${backups.map(path => `${isHidden(path) ? 'BindPaths' : 'ReadWritePaths'}=${words([`-${path}`])}\n`).join('')}${visible}
CapabilityBoundingSet=${capability}
AmbientCapabilities=${capability}
${protections}

[Install]
WantedBy=multi-user.target
`
}

/**
 * The root unit of `--dns`. It starts before the services that use the network, so that none resolves a name while it leads nowhere. It can
 * write all of /etc, because replacing /etc/hosts takes a rename. Only its main process gets SIGTERM, because it then runs `ip` and `nft`
 * to close the names.
 */
export function namesUnitFile(host: Host, node: string, program: string): string {
  return `${unitMark}${host.directory}
# To change it: systemctl edit ${unitName('dns')}
[Unit]
Description=isthmus names: firewall rule, routes and /etc/hosts
Before=network.target network-online.target ${unitName('sidecars')}.service
StartLimitIntervalSec=0

[Service]
Type=notify
NotifyAccess=all
ExecStart=${words([node, program, 'keep-names', host.directory])}
ExecReload=/bin/sh -c 'kill -USR2 $MAINPID'
Restart=always
RestartSec=1
TimeoutSec=20
KillMode=mixed
ReadWritePaths=/etc
${visiblePaths(host, node, program)}
CapabilityBoundingSet=CAP_NET_ADMIN CAP_DAC_READ_SEARCH
${protections.replace('AF_INET AF_INET6 ', '')}

[Install]
WantedBy=multi-user.target
`
}

function words(texts: readonly string[]): string {
  return texts.map(text => (text.includes(' ') ? `"${text}"` : text)).join(' ')
}
