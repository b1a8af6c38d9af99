/** Sends the metrics of an agent to the statsd sinks of `telemetry`. */
import { splitHostPort } from '../../../lib/net/address.ts'
import type { Closing } from '../../../lib/closing.ts'
import type { Logger } from '../../../lib/log.ts'
import { StatsdSink } from '../../../lib/output/statsd.ts'
import type { Telemetry } from '../../config/telemetry-keys.ts'
import type { LocalParts } from '../../apis/http/parts.ts'

const everyMs = 10_000

export function startTelemetry(settings: Telemetry, { config, metrics }: LocalParts, logger: Logger, closing: Closing): void {
  const prefix = settings.metricsPrefix.split('.').filter(part => part !== '')
  const node = settings.disableHostname ? [] : [config.nodeName]
  const tags = [`datacenter:${config.datacenter}`, ...node.map(name => `node:${name}`), ...settings.dogstatsdTags]
  const sinks = [
    { dialect: 'statsd', to: settings.statsdAddress, prefix: [...prefix, ...node] },
    { dialect: 'dogstatsd', to: settings.dogstatsdAddr, prefix },
  ] as const
  const read = () => metrics.getMetricsAsJSON()
  for (const { to = '', ...sink } of sinks) {
    const address = splitHostPort(to)
    if (address) closing.keep(new StatsdSink({ ...address, ...sink, tags, everyMs, read, logger }))
  }
}
