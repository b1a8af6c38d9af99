/** Wires a server's access control and certificate authority. */
import { Closing } from '../../lib/closing.ts'
import { AccessControl, type AccessControlOptions } from '../identity/acl/access-control.ts'
import { CertificateAuthority, type CertificateAuthorityOptions } from '../identity/ca/authority.ts'
import type { AgentConfig } from '../config/load.ts'
import { grantsLoopbackDns } from '../config/loopback-dns.ts'
import { withManagementToken } from './self/own-access.ts'
import type { Servers } from '../nodes/servers/servers.ts'

export async function openAccessControl(
  config: AgentConfig,
  parts: Pick<AccessControlOptions, 'store' | 'leaderStore' | 'isLeading' | 'tables' | 'hasOtherServers' | 'records' | 'clock' | 'logger'>,
  closing: Closing,
): Promise<AccessControl> {
  const { defaultIntentionPolicy, needsAcls: openAddress, secure, datacenter, nodeName: node, dataDir } = config
  const settings = secure ? withManagementToken(config.acl, dataDir, parts) : config.acl
  const policies = { settings, defaultIntentionPolicy, grantsLoopbackDns: grantsLoopbackDns(config) }
  const acl = closing.keep(new AccessControl({ ...parts, ...policies, openAddress, secure, datacenter, node, dataDir }))
  await acl.start()
  return acl
}

export async function openCa(
  { datacenter, connect }: AgentConfig,
  {
    servers,
    ...parts
  }: Pick<CertificateAuthorityOptions, 'store' | 'leaderStore' | 'tables' | 'clockLagMs' | 'clock' | 'logger'> & { servers: Servers },
  closing: Closing,
): Promise<CertificateAuthority> {
  const clusterId = connect.caConfig['cluster_id']
  return closing.keep(
    await CertificateAuthority.open({
      ...parts,
      datacenter,
      isLeading: () => servers.isLeading,
      clusterId: typeof clusterId === 'string' ? clusterId : undefined,
      provider: connect.caProvider,
      initialConfig: connect.caConfig,
    }),
  )
}
