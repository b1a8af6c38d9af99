// The keys that say where the metrics of a proxy go.
import t from 'tap'
import { metricsKeys, metricsSettings, sinkAddress } from '../../../src/mesh/config/metrics-settings.ts'

t.test('the Config of a proxy wins over proxy-defaults, and an empty text turns a key off', async t => {
  const defaults = { envoy_prometheus_bind_addr: '127.0.0.1:9102', envoy_stats_flush_interval: 10, envoy_stats_tags: ['team=a'] }
  t.has(metricsSettings({ envoy_prometheus_bind_addr: '[::1]:9103' }, defaults), {
    scrape: { host: '::1', port: 9103 },
    tags: ['team:a'],
    flushMs: 10_000,
  })
  t.equal(metricsSettings({ envoy_prometheus_bind_addr: '' }, defaults), undefined)
})

t.test('port 0 asks for a free port, also on a host of up, unless the proxy states a port', async t => {
  const defaults = { envoy_prometheus_bind_addr: '[::1]:0' }
  const free = { scrape: undefined, freeScrapeHost: '::1' }
  t.has(metricsSettings(undefined, defaults), free, 'from proxy-defaults')
  t.has(metricsSettings(undefined, defaults, true), free, 'on a host of up')
  t.has(metricsSettings({ envoy_prometheus_bind_addr: ':0' }, undefined), { freeScrapeHost: '' }, 'on all addresses')
  const stated = { scrape: { host: '', port: 9100 }, freeScrapeHost: undefined }
  t.has(metricsSettings({ envoy_prometheus_bind_addr: ':9100' }, defaults), stated, 'a stated port wins')
  t.equal(metricsKeys['envoy_prometheus_bind_addr']!(':0'), undefined, 'the value is valid')
})

t.test('a URL may come from the environment', async t => {
  const env = { HOST_IP: '::1', SINK: 'udp://127.0.0.2:9', SECRET: 'x' }
  t.same(
    ['udp://${HOST_IP}:8', '$SINK', '$UNSET', 'udp://${SECRET}:8'].map(url => sinkAddress(url, env)),
    [{ host: '::1', port: 8 }, { host: '127.0.0.2', port: 9 }, undefined, undefined],
  )
  t.equal(sinkAddress('udp://${HOST_IP}:8', {}), undefined)
})

t.test('a value without effect is answered with the right form', async t => {
  t.equal(metricsKeys['envoy_prometheus_bind_addr']!(9102), 'write ADDRESS:PORT')
  t.match(metricsKeys['envoy_dogstatsd_url']!('unix:///run/dsd'), 'unix sockets are not supported')
  t.match(metricsKeys['envoy_stats_flush_interval']!('0s'), 'from 100ms')
})
