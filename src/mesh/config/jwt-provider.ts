/** jwt-provider entries: issuers and keys of the tokens that intentions require. The keys are in the entry, at a URI or in a file. */
import * as z from 'zod'
import { duration } from '../../lib/shape.ts'
import { indexes, opaqueWithDurations } from './entry-members.ts'
import type { Unenforced } from './entry-problems.ts'
import { KeySource, remoteKeysOf, remoteNotes } from './key-source.ts'
import { isEditable } from './header-names.ts'

/** Where a request carries the token. */
export const tokenLocation = z.object({
  header: z.object({ name: z.string().default(''), valuePrefix: z.string().optional(), forward: z.boolean().optional() }).optional(),
  queryParam: z.object({ name: z.string().default('') }).optional(),
  cookie: z.object({ name: z.string().default('') }).optional(),
})

export const JwtProvider = z.object({
  kind: z.literal('jwt-provider'),
  name: z.string().default(''),
  jsonWebKeySet: z
    .object({
      local: z.object({ jwks: z.string().optional(), filename: z.string().optional() }).optional(),
      remote: z
        .object({
          uri: z.string().optional(),
          requestTimeoutMs: z.number().int().optional(),
          cacheDurationMs: duration('CacheDuration', 'nanoseconds').optional(),
          fetchAsynchronously: z.boolean().optional(),
          /** This setting has no effect: the host name of the URI is always sent as SNI. */
          useSni: z.boolean().optional(),
          retryPolicy: opaqueWithDurations.optional(),
          jwksCluster: opaqueWithDurations.optional(),
        })
        .optional(),
    })
    .optional(),
  issuer: z.string().optional(),
  audiences: z.array(z.string()).optional(),
  locations: z.array(tokenLocation).optional(),
  forwarding: z.object({ headerName: z.string().default(''), padForwardPayloadHeader: z.boolean().optional() }).optional(),
  clockSkewSeconds: z.number().int().optional(),
  cacheConfig: z.object({ size: z.number().int().optional() }).optional(),
  ...indexes,
})
export type JwtProvider = z.infer<typeof JwtProvider>

/** A JWT provider as proxies receive it. The resource has the provider's name. */
export const JwtProviderResource = z.object({
  issuer: z.string(),
  audiences: z.array(z.string()),
  locations: z.array(tokenLocation),
  clockSkewSeconds: z.number(),
  /** The header in which the app receives the claims of a valid token, in base64url. Values sent by callers are removed. */
  forwarding: z.object({ header: z.string(), pad: z.boolean() }).optional(),
  /** A JSON web key set in base64; empty if the keys are elsewhere. */
  jwks: z.string(),
  /** Source from which the proxy loads the keys if `jwks` is empty. */
  keySource: KeySource.optional(),
})
export type JwtProviderResource = z.infer<typeof JwtProviderResource>

/** Consul's default. */
export const defaultClockSkewSeconds = 30

/** Converts an entry into the resource that proxies receive. */
export function providerResource(entry: JwtProvider): JwtProviderResource {
  const { headerName = '', padForwardPayloadHeader: pad = false } = entry.forwarding ?? {}
  const { local, remote } = entry.jsonWebKeySet ?? {}
  const keySource = remote ? { remote: remoteKeysOf(remote) } : local?.filename ? { file: local.filename } : undefined
  return {
    issuer: entry.issuer ?? '',
    audiences: entry.audiences ?? [],
    locations: entry.locations ?? [],
    clockSkewSeconds: entry.clockSkewSeconds ?? defaultClockSkewSeconds,
    ...(headerName === '' ? {} : { forwarding: { header: headerName.toLowerCase(), pad } }),
    jwks: local?.jwks ?? '',
    ...(keySource ? { keySource } : {}),
  }
}

export function checkJwtProvider(entry: JwtProvider): string | undefined {
  if (entry.name === '') return 'Name is required'
  for (const each of entry.locations ?? []) {
    if ([each.header, each.queryParam, each.cookie].filter(Boolean).length !== 1) {
      return 'Must set exactly one of: JWT location header, query param or cookie'
    }
    const { name = '' } = each.header ?? each.queryParam ?? each.cookie ?? {}
    if (name === '') return 'JWT location: Name is required'
  }
  const header = entry.forwarding?.headerName ?? ''
  // A provider must not set a request's framing, connection or identity headers.
  if (entry.forwarding && !isEditable(header.toLowerCase()))
    return `Forwarding.HeaderName is not a header that can be set: ${JSON.stringify(header)}`
  const { local, remote } = entry.jsonWebKeySet ?? {}
  if (entry.jsonWebKeySet === undefined) return 'JSONWebKeySet is required'
  if ((local === undefined) === (remote === undefined)) return 'Must specify exactly one of Local or Remote JSON Web key set'
  return local ? checkLocal(local) : checkRemote(remote!.uri ?? '')
}

/** The key in a provider's Meta by which its operator chooses to accept tokens for any audience. */
export const anyAudienceMeta = 'isthmus-any-audience'

/** Reports a provider that accepts the tokens which its issuer made for other apps, unless its operator has chosen that. */
export function unchosenAudience({ audiences, meta }: JwtProvider): Unenforced | undefined {
  if (audiences?.length || meta?.[anyAudienceMeta] === 'true') return undefined
  return {
    text: 'without Audiences, the provider accepts every token of its issuer, also one that was made for another app',
    advice: `set Audiences to the "aud" claim of your tokens, or accept any with Meta { ${anyAudienceMeta} = "true" }, which is an annotation on Kubernetes`,
  }
}

function checkLocal({ jwks = '', filename = '' }: { jwks?: string | undefined; filename?: string | undefined }): string | undefined {
  if ((jwks === '') === (filename === '')) return 'Must specify exactly one of String or filename for local keyset'
  if (jwks === '') return undefined
  return /^(?:[A-Za-z0-9+/]{4})*(?:[A-Za-z0-9+/]{2}==|[A-Za-z0-9+/]{3}=)?$/.test(jwks)
    ? undefined
    : 'JWKS must be valid base64 encoded string'
}

function checkRemote(uri: string): string | undefined {
  if (uri === '') return 'Remote JWKS URI is required'
  // Like Go's url.ParseRequestURI, accept an absolute URI or an absolute path.
  if (/^[A-Za-z][A-Za-z0-9+.-]*:\S*$/.test(uri) || /^\/\S*$/.test(uri)) return undefined
  return `Remote JWKS URI is invalid: parse ${JSON.stringify(uri)}: invalid URI for request, uri: ${uri}`
}

/** Lists the settings that have no effect, each as its name, its value and what happens instead. */
export function providerNotes({ jsonWebKeySet, cacheConfig }: JwtProvider): [string, unknown, string][] {
  return [
    ...(jsonWebKeySet?.remote ? remoteNotes(jsonWebKeySet.remote) : []),
    ['CacheConfig', cacheConfig?.size, 'the size of the cache is fixed'],
  ]
}
