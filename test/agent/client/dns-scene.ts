// The DNS server of an agent on another host, beside a server of the same catalog and with the same settings.
import type { Test } from 'tap'
import { RemoteNames } from '../../../src/agent/client/dns/names.ts'
import { startClientDnsServer } from '../../../src/agent/client/dns/server.ts'
import { openResolver, type Resolver } from '../../../src/agent/identity/acl/resolver.ts'
import type { DnsServer } from '../../../src/agent/mesh/dns/listener.ts'
import { NameService } from '../../../src/agent/mesh/dns/name-service.ts'
import { type Clock, systemClock } from '../../../src/lib/clock.ts'
import type { Logger } from '../../../src/lib/log.ts'
import { Registry } from '../../../src/lib/metrics.ts'
import { nodeApi } from '../../../src/wire/cluster/node-link.ts'
import { TestLink } from '../../support/network/server-link.ts'
import type { DnsScene } from '../mesh/dns/golden-catalog.ts'

export interface ClientScene {
  dns: DnsServer
  link: TestLink
  names: RemoteNames
  metrics: Registry
}

/** The calls of another server of the same cluster. */
export function serverCalls(t: Test, { options }: Pick<DnsScene, 'options'>): TestLink['calls'] {
  const service = new NameService({ ...options, clock: systemClock })
  t.teardown(() => service.close())
  return { [nodeApi.dns]: (body, from, signal) => service.answer(body, from, signal) }
}

export async function startClient(
  t: Test,
  scene: Pick<DnsScene, 'options'>,
  {
    logger = scene.options.logger,
    defaultToken = scene.options.defaultToken,
    resolver = openResolver,
    clock = systemClock,
    kept,
  }: {
    logger?: Logger
    clock?: Clock
    defaultToken?: () => string
    resolver?: Resolver
    kept?: (updates: RemoteNames['updates']) => void
  } = {},
): Promise<ClientScene> {
  const { config, datacenter } = scene.options
  const link = new TestLink(serverCalls(t, scene))
  const metrics = new Registry()
  const names = new RemoteNames({ link, defaultToken, clock, logger, metrics })
  kept?.(names.updates)
  const dns = await startClientDnsServer({
    address: '127.0.0.1',
    port: 0,
    names,
    resolver,
    defaultToken,
    config,
    datacenter,
    logger,
    metrics,
  })
  t.teardown(async () => {
    names.close()
    await dns.close()
  })
  return { dns, link, names, metrics }
}
