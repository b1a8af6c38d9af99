/** Reads the metrics sinks of a proxy from the keys that Consul defines for Envoy. The proxy's `Config` overrides that of proxy-defaults. */
import * as z from 'zod'
import { splitHostPort } from '../../lib/net/address.ts'
import { readDuration } from '../../lib/duration.ts'

export const MetricsSettings = z.object({
  /** Address of the Prometheus endpoint, if it has a stated port. An empty host means all addresses. */
  scrape: z.object({ host: z.string(), port: z.number().int() }).optional(),
  /** Replaces `scrape` for port 0: the host on which a built-in proxy takes a free port. */
  freeScrapeHost: z.string().optional(),
  /** URLs of the StatsD and DogStatsD sinks. They may refer to the proxy's environment variables: see `sinkAddress`. */
  statsd: z.string().optional(),
  dogstatsd: z.string().optional(),
  /** Tags in the form `name:value`. */
  tags: z.array(z.string()),
  flushMs: z.number(),
})
export type MetricsSettings = z.infer<typeof MetricsSettings>

type Config = Readonly<Record<string, unknown>> | undefined

const flushLimits = { leastMs: 100, usualMs: 5000, mostMs: 300_000 } as const

const addressOf = (value: unknown) => (typeof value === 'string' ? splitHostPort(value) : undefined)
/** Returns the host of an address with port 0. */
export const freeHostOf = (value: unknown) =>
  typeof value === 'string' && value.endsWith(':0') ? splitHostPort(`${value.slice(0, -1)}1`)?.host : undefined
const urlOf = (value: unknown) =>
  typeof value === 'string' && (/^\$\w+$/.test(value) || sinkAddress(value, { HOST_IP: 'host' })) ? value : undefined
const tagsOf = (value: unknown) => z.array(z.string().max(200)).max(32).safeParse(value).data

function flushOf(value: unknown): number | undefined {
  const ms = typeof value === 'string' || typeof value === 'number' ? readDuration(String(value)) : undefined
  return ms !== undefined && ms >= flushLimits.leastMs && ms <= flushLimits.mostMs ? ms : undefined
}

/** Builds the validator of a key. An empty string is always valid: it turns off a setting of proxy-defaults. */
const judge = (read: (value: unknown) => unknown, advice: string) => (value: unknown) =>
  value === '' || read(value) !== undefined ? undefined : advice
const judgeUrl = judge(urlOf, 'write udp://HOST:PORT, or $NAME of a variable that has it; unix sockets are not supported')

/** A validator for each key. It returns advice for an invalid value, and undefined for a valid one. */
export const metricsKeys: Readonly<Record<string, (value: unknown) => string | undefined>> = {
  envoy_prometheus_bind_addr: judge(value => addressOf(value) ?? freeHostOf(value), 'write ADDRESS:PORT'),
  envoy_statsd_url: judgeUrl,
  envoy_dogstatsd_url: judgeUrl,
  envoy_stats_tags: judge(tagsOf, 'write a list of up to 32 strings NAME=VALUE'),
  envoy_stats_flush_interval: judge(flushOf, 'write a duration from 100ms to 5m'),
}

/** Returns undefined if neither a Prometheus endpoint nor a sink is configured. */
export function metricsSettings(own: Config, defaults: Config, hasHostPort = false): MetricsSettings | undefined {
  const value = (key: string) => own?.[key] ?? defaults?.[key]
  // On a host of "isthmus up", the agent listens at the default address for all proxies, if that has a stated port.
  const scrape = addressOf(hasHostPort ? own?.['envoy_prometheus_bind_addr'] : value('envoy_prometheus_bind_addr'))
  const freeScrapeHost = freeHostOf(value('envoy_prometheus_bind_addr'))
  const statsd = urlOf(value('envoy_statsd_url'))
  const dogstatsd = urlOf(value('envoy_dogstatsd_url'))
  if (!scrape && freeScrapeHost === undefined && !statsd && !dogstatsd) return undefined
  const tags = (tagsOf(value('envoy_stats_tags')) ?? []).map(tag => tag.replace('=', ':'))
  return { scrape, freeScrapeHost, statsd, dogstatsd, tags, flushMs: flushOf(value('envoy_stats_flush_interval')) ?? flushLimits.usualMs }
}

/**
 * Parses `udp://HOST:PORT`. The whole URL may be `$NAME`, and the host may be `${HOST_IP}`. No other environment variable is substituted
 * into a host name, which would be sent to DNS.
 */
export function sinkAddress(url: string, env: Readonly<Record<string, string | undefined>>): { host: string; port: number } | undefined {
  const hostIp = env['HOST_IP'] ?? ''
  const text = url.startsWith('$') ? env[url.slice(1)] : url.replace(/\$\{HOST_IP\}/, hostIp.includes(':') ? `[${hostIp}]` : hostIp)
  const address = splitHostPort(/^udp:\/\/([^$]+)$/.exec(text ?? '')?.[1] ?? '')
  return address?.host ? address : undefined
}
