/**
 * The join token: base64 of one line of JSON with everything that an agent on a new host needs to join: the servers, the roots by which it
 * recognises them, and a secret. A token is pasted by people, so line breaks and spaces are accepted. Members that are not known are ignored,
 * so that later versions can add some.
 */
import { X509Certificate } from 'node:crypto'
import * as z from 'zod'
import { isLoopbackHost, splitHostPort } from '../../lib/net/address.ts'
import { MeshError } from '../../lib/errors.ts'
import { isObject } from '../../lib/shape.ts'
import { tryParseJson } from '../../lib/text/try-parse-json.ts'
import { partitionNameProblem } from '../../mesh/names/partition-name.ts'
import { peerNamePattern } from '../../mesh/names/service-name.ts'

export interface JoinToken {
  /** The id of the token, a dot, and its secret. */
  secret: string
  /** `host:port` of the servers' node ports, or of the HTTPS API in a token for a workload. */
  addresses: string[]
  datacenter: string
  trustDomain: string
  /** Roots of the cluster, in PEM. */
  roots: string[]
  /** The only partition that the token admits to; absent for the default one. */
  partition?: string
  /** Set if the token enrols a workload with these service identities, instead of admitting an agent. */
  services?: string[] | undefined
  /** Set if the token enrols this node as a further host of `isthmus up`. */
  host?: string | undefined
  /** Lets a workload follow its server to a new address. */
  serverNames?: ServerNames | undefined
}

export interface ServerNames {
  /** The name to look up when the server's address does not respond. */
  DNS: string
  /** The name that the server's certificate has at any address. */
  TLS: string
}

export const enrolPath = '/v1/acl/enrol'

export const joinTokenLimits = { characters: 65_536, addresses: 64, roots: 16 } as const

const address = z.string().refine(text => Boolean(splitHostPort(text)?.host), 'is not an address with a port')
const root = z.string().refine(isCertificate, 'is no certificate')
const Fields = z.object({
  JoinSecret: z.string().regex(/^[\w-]{1,64}\.[\w-]{16,128}$/, 'is not a join token secret'),
  ServerAddresses: z.array(address).min(1).max(joinTokenLimits.addresses),
  Datacenter: z.string().min(1).max(128),
  TrustDomain: z.string().regex(/^[a-z0-9][a-z0-9.-]{0,254}$/, 'is not a trust domain'),
  CA: z.array(root).min(1).max(joinTokenLimits.roots),
  Services: z.array(z.string()).min(1).optional(),
  Host: z.string().regex(peerNamePattern, 'is not a host name').optional(),
  ServerNames: z.object({ DNS: z.string().min(1), TLS: z.string().min(1) }).optional(),
  Partition: z
    .string()
    .refine(name => partitionNameProblem(name) === undefined, 'is not a partition name')
    .optional(),
})

export function encodeJoinToken({
  secret,
  addresses,
  datacenter,
  trustDomain,
  roots,
  partition,
  services,
  host,
  serverNames,
}: JoinToken): string {
  const fields: z.infer<typeof Fields> = {
    JoinSecret: secret,
    ServerAddresses: addresses,
    Datacenter: datacenter,
    TrustDomain: trustDomain,
    CA: roots,
    Partition: partition,
    Services: services,
    Host: host,
    ServerNames: serverNames,
  }
  return Buffer.from(JSON.stringify(fields)).toString('base64')
}

/** Throws `invalid` with what is wrong. The message never contains the token. */
export function decodeJoinToken(text: string, user: 'agent' | 'workload' | 'host' = 'agent'): JoinToken {
  if (text.length > joinTokenLimits.characters) throw refused(`it has more than ${joinTokenLimits.characters} characters`)
  const packed = text.replace(/\s+/g, '')
  if (packed === '') throw refused('it is empty')
  if (!/^[A-Za-z0-9+/]+={0,2}$/.test(packed) || packed.replace(/=+$/, '').length % 4 === 1) {
    throw refused('it is not base64; if it is in a file, write @ before the name of the file')
  }
  const fields = tryParseJson(Buffer.from(packed, 'base64').toString('utf8'))
  if (!isObject(fields)) throw refused('a part of it is missing')
  if ('EstablishmentSecret' in fields) {
    throw refused('it is a peering token, which connects two clusters; make one for agents with "isthmus join-token create" on a server')
  }
  const read = Fields.safeParse(fields)
  if (!read.success) throw refused(`its ${read.error.issues[0]!.path.join('.')} ${read.error.issues[0]!.message}`)
  const { JoinSecret: secret, ServerAddresses: addresses, Datacenter: datacenter, TrustDomain: trustDomain, CA: roots } = read.data
  const { Partition: partition, Services: services, Host: host, ServerNames: serverNames } = read.data
  if (host && user !== 'host') throw refused('it adds a whole host; use it with "isthmus up --join FILE"')
  if (!host && user === 'host') throw refused('it is not for "isthmus up"; create one with "isthmus join-token create --host NAME"')
  if (services && user === 'agent') throw refused('it enrols a workload; for an agent, create one without --service')
  if (!services && user === 'workload') throw refused('it admits an agent; for a workload, run "isthmus join-token create --service NAME"')
  return {
    secret,
    addresses,
    datacenter,
    trustDomain,
    roots,
    ...(partition && { partition }),
    ...(services && { services }),
    ...(host && { host }),
    ...(serverNames && { serverNames }),
  }
}

/** Explains why agents on other hosts cannot use a token, and what to do. Returns undefined if it has a non-loopback address. */
export function loopbackAdvice({ addresses, services }: Pick<JoinToken, 'addresses' | 'services'>): string | undefined {
  if (!addresses.every(each => isLoopbackHost(splitHostPort(each)?.host ?? ''))) return undefined
  // With --client, local proxies would lose their address, or DNS would leave loopback and need a token.
  const openApi = services ? ` --hcl 'addresses { https = "0.0.0.0" }'` : ''
  return `the join token names only ${addresses.join(', ')}, which other hosts cannot reach; for them, restart the server with --bind ADDRESS${openApi}, where ADDRESS is on its network (after "isthmus up": isthmus up --bind ADDRESS), and create a new token`
}

/** Warns of a server that is named after its container's ID, because the next container has another ID and may have another address. */
export function containerAdvice({ serverNames }: JoinToken): string | undefined {
  if (!/^[\da-f]{12}$/.test(serverNames?.DNS ?? '')) return undefined
  return `the server is named after its container, ${serverNames!.DNS}, so workloads lose it when that container is re-created; restart it with --node and its DNS name, such as --node server, and create a new file`
}

function isCertificate(pem: string): boolean {
  try {
    return new X509Certificate(pem).ca
  } catch {
    return false
  }
}

function refused(problem: string): MeshError {
  return new MeshError('invalid', `the join token cannot be used: ${problem}`)
}
