/** Cached DNS answers, without their sockets: on a server, and on another host, whose names come from a server. */
import { namesFor } from '../../src/agent/mesh/dns/catalog-names.ts'
import { DnsViewer } from '../../src/agent/mesh/dns/dns-viewer.ts'
import { Recursors } from '../../src/wire/dns/recursors.ts'
import { createResponder, type Responder } from '../../src/agent/mesh/dns/responder.ts'
import { WholeCatalog } from '../../src/agent/mesh/dns/whole-catalog.ts'
import { RemoteNames } from '../../src/agent/client/dns/names.ts'
import { NameService } from '../../src/agent/mesh/dns/name-service.ts'
import { systemClock } from '../../src/lib/clock.ts'
import { Registry } from '../../src/lib/metrics.ts'
import { nodeApi } from '../../src/wire/cluster/node-link.ts'
import { digQuery } from '../../test/agent/mesh/dns/client.ts'
import { startScene } from '../../test/agent/mesh/dns/golden-catalog.ts'
import { TestLink } from '../../test/support/network/server-link.ts'
import type { Case } from './measure.ts'

const services = 20
const instances = 3

export async function dnsCases(): Promise<{ cases: Case[]; close(): Promise<void> }> {
  const scene = await startScene('dc1')
  const { options, tables, catalog } = scene
  const { config, datacenter, logger } = options
  for (let i = 0; i < services * instances; i++) {
    const service = `s${i % services}`
    await catalog.register({ node: `n${i}`, address: `10.0.0.${i}`, service: { id: service, service, port: 80 } })
  }
  const recursors = new Recursors({ addresses: [], strategy: 'sequential', timeoutMs: 1000, clock: systemClock })
  const common = { config, datacenter, logger, recursors }
  const viewer = new DnsViewer(options.resolver, '')
  const ofServer = createResponder({
    ...common,
    names: namesFor(viewer, { ...options, whole: new WholeCatalog(tables, () => performance.now()), onlyPassing: false }),
    versions: tables,
  })

  const service = new NameService({ ...options, clock: systemClock })
  const link = new TestLink({ [nodeApi.dns]: (body, from, signal) => service.answer(body, from, signal) })
  const names = new RemoteNames({ link, defaultToken: () => '', clock: systemClock, logger, metrics: new Registry() })
  const view = names.view({ onlyPassing: false, random: Math.random })
  const ofClient = createResponder({ ...common, names: view, versions: names.updates.cache })
  const questions = Array.from({ length: services }, (_, i) => digQuery(`s${i}.service.consul`, 'A'))
  for (const question of questions) await ofClient.respond(question, 'udp')

  const answering = (responder: Responder) => (times: number) => {
    let bytes = 0
    for (let i = 0; i < times; i++) bytes += (responder.respond(questions[i % services]!, 'udp') as Buffer).length
    return bytes
  }
  return {
    cases: [
      { name: 'dns: cached answer, on a server', run: answering(ofServer) },
      { name: 'dns: cached answer, on another host', run: answering(ofClient) },
    ],
    async close() {
      names.close()
      link.cut()
      service.close()
      await scene.close()
    },
  }
}
