/** The custom resources, with the kinds and plurals of consul-k8s where it has them. */
import type { ConfigEntryKind } from '../../mesh/config/config-entry.ts'
import type { KubeObject } from '../api/objects.ts'
import { apiGroup, apiVersion } from '../conventions.ts'

export interface ResourceKind {
  kind: string
  plural: string
  /** The kind of config entry whose fields the resource has, if any. */
  entry?: ConfigEntryKind
}

export const samenessGroupKind: ResourceKind = { kind: 'SamenessGroup', plural: 'samenessgroups', entry: 'sameness-group' }

/** Resources are applied in this order, so a kind precedes those that refer to it. */
export const entryKinds: readonly ResourceKind[] = [
  { kind: 'FileSystemCertificate', plural: 'filesystemcertificates', entry: 'file-system-certificate' },
  { kind: 'Mesh', plural: 'meshes', entry: 'mesh' },
  { kind: 'ProxyDefaults', plural: 'proxydefaults', entry: 'proxy-defaults' },
  { kind: 'JWTProvider', plural: 'jwtproviders', entry: 'jwt-provider' },
  samenessGroupKind,
  { kind: 'ServiceDefaults', plural: 'servicedefaults', entry: 'service-defaults' },
  { kind: 'ServiceIntentions', plural: 'serviceintentions', entry: 'service-intentions' },
  { kind: 'ServiceResolver', plural: 'serviceresolvers', entry: 'service-resolver' },
  { kind: 'ServiceSplitter', plural: 'servicesplitters', entry: 'service-splitter' },
  { kind: 'ServiceRouter', plural: 'servicerouters', entry: 'service-router' },
  { kind: 'ExportedServices', plural: 'exportedservices', entry: 'exported-services' },
  { kind: 'ImportedServices', plural: 'importedservices', entry: 'imported-services' },
  { kind: 'IngressGateway', plural: 'ingressgateways', entry: 'ingress-gateway' },
  { kind: 'TerminatingGateway', plural: 'terminatinggateways', entry: 'terminating-gateway' },
]

export const peerPolicyKind: ResourceKind = { kind: 'PeerPolicy', plural: 'peerpolicies' }
export const sharingKinds: readonly ResourceKind[] = [
  peerPolicyKind,
  { kind: 'Share', plural: 'shares' },
  { kind: 'Import', plural: 'imports' },
]

export const peeringKinds: readonly ResourceKind[] = [
  { kind: 'PeeringAcceptor', plural: 'peeringacceptors' },
  { kind: 'PeeringDialer', plural: 'peeringdialers' },
  { kind: 'Guest', plural: 'guests' },
]

export const resourceKinds: readonly ResourceKind[] = [...entryKinds, ...sharingKinds, ...peeringKinds]

/** Returns the API path of one object or, without `object`, of the collection across all namespaces. */
export function resourcePath({ plural }: ResourceKind, object?: KubeObject): string {
  const rest = object ? `namespaces/${object.metadata.namespace}/${plural}/${object.metadata.name}` : plural
  return `/apis/${apiGroup}/${apiVersion}/${rest}`
}
