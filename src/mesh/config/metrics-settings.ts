/** Where the metrics of a proxy go, from the keys that Consul has for its Envoys: in the `Config` of the proxy, else in that of proxy-defaults. */
import * as z from 'zod'
import { splitHostPort } from '../../lib/net/address.ts'
import { readDuration } from '../../lib/duration.ts'

export const MetricsSettings = z.object({
  /** Where Prometheus scrapes. An empty host means all addresses. */
  scrape: z.object({ host: z.string(), port: z.number().int() }).optional(),
  /** URLs, which may name variables of the proxy's environment: see `sinkAddress`. */
  statsd: z.string().optional(),
  dogstatsd: z.string().optional(),
  /** `name:value`. */
  tags: z.array(z.string()),
  flushMs: z.number(),
})
export type MetricsSettings = z.infer<typeof MetricsSettings>

type Config = Readonly<Record<string, unknown>> | undefined

const flushLimits = { leastMs: 100, usualMs: 5000, mostMs: 300_000 } as const

const addressOf = (value: unknown) => (typeof value === 'string' ? splitHostPort(value) : undefined)
const urlOf = (value: unknown) =>
  typeof value === 'string' && (/^\$\w+$/.test(value) || sinkAddress(value, { HOST_IP: 'host' })) ? value : undefined
const tagsOf = (value: unknown) => z.array(z.string().max(200)).max(32).safeParse(value).data

function flushOf(value: unknown): number | undefined {
  const ms = typeof value === 'string' || typeof value === 'number' ? readDuration(String(value)) : undefined
  return ms !== undefined && ms >= flushLimits.leastMs && ms <= flushLimits.mostMs ? ms : undefined
}

/** An empty text turns off what proxy-defaults turn on. */
const judge = (read: (value: unknown) => unknown, advice: string) => (value: unknown) =>
  value === '' || read(value) !== undefined ? undefined : advice
const judgeUrl = judge(urlOf, 'write udp://HOST:PORT, or $NAME of a variable that has it; unix sockets are not supported')

/** For each key: what is wrong with a value; undefined if it takes effect. */
export const metricsKeys: Readonly<Record<string, (value: unknown) => string | undefined>> = {
  envoy_prometheus_bind_addr: judge(addressOf, 'write ADDRESS:PORT'),
  envoy_statsd_url: judgeUrl,
  envoy_dogstatsd_url: judgeUrl,
  envoy_stats_tags: judge(tagsOf, 'write a list of up to 32 strings NAME=VALUE'),
  envoy_stats_flush_interval: judge(flushOf, 'write a duration from 100ms to 5m'),
}

/** Undefined if the metrics go nowhere. */
export function metricsSettings(own: Config, defaults: Config): MetricsSettings | undefined {
  const value = (key: string) => own?.[key] ?? defaults?.[key]
  const scrape = addressOf(value('envoy_prometheus_bind_addr'))
  const statsd = urlOf(value('envoy_statsd_url'))
  const dogstatsd = urlOf(value('envoy_dogstatsd_url'))
  if (!scrape && !statsd && !dogstatsd) return undefined
  const tags = (tagsOf(value('envoy_stats_tags')) ?? []).map(tag => tag.replace('=', ':'))
  return { scrape, statsd, dogstatsd, tags, flushMs: flushOf(value('envoy_stats_flush_interval')) ?? flushLimits.usualMs }
}

/** Reads `udp://HOST:PORT`. The whole URL may be `$NAME`, and the host `${HOST_IP}`. No other variable is put into a name that is looked up. */
export function sinkAddress(url: string, env: Readonly<Record<string, string | undefined>>): { host: string; port: number } | undefined {
  const hostIp = env['HOST_IP'] ?? ''
  const text = url.startsWith('$') ? env[url.slice(1)] : url.replace(/\$\{HOST_IP\}/, hostIp.includes(':') ? `[${hostIp}]` : hostIp)
  const address = splitHostPort(/^udp:\/\/([^$]+)$/.exec(text ?? '')?.[1] ?? '')
  return address?.host ? address : undefined
}
