/** The app of one instance resolves each name once, and dials that virtual address for the whole campaign, through a transparent proxy. */
import { execFileSync } from 'node:child_process'
import { Resolver } from 'node:dns/promises'
import { capturePorts } from '../../src/mesh/plan/transparent.ts'
import { services, virtualName, type Instance } from './site.ts'

/** All services of both sites must be open to the instance. */
export async function resolveOnce(instance: Instance): Promise<void> {
  const { site, service, heldAddresses } = instance
  // All processes of the campaign have the same user, so only the rule for virtual addresses is installed.
  const { stdout } = await site.runUntilDone(`connect redirect-traffic --service ${service} --app-uid 1 --proxy-uid 2 --print`)
  const [rule, sidecar] = /ip daddr 240.* dnat ip to ([\d.]+):\d+/.exec(stdout)!
  execFileSync('ip', ['route', 'add', '240.0.0.0/4', 'dev', 'hosts'])
  execFileSync('nft', [`table inet capture { chain output { type nat hook output priority -101; ${rule}; }; }`])
  const resolver = new Resolver()
  resolver.setServers([`${sidecar}:${capturePorts.stubZone}`])
  for (const name of [site, site.peer].flatMap(target => services.map(each => virtualName(each, target, site))))
    heldAddresses!.set(name, await site.retry(`${name} resolves`, async () => (await resolver.resolve4(name))[0]))
}
