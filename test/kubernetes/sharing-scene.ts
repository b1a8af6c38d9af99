// The scene of scene.ts with the CLI and a peering west, so that commands and resources can change the same entries.
import { once } from 'node:events'
import type { IncomingMessage } from 'node:http'
import { request } from 'node:https'
import { json } from 'node:stream/consumers'
import { Closing } from '../../src/lib/closing.ts'
import { accessText } from '../../src/mesh/sharing/shares.ts'
import { against } from '../cli/harness.ts'
import { rootToken } from '../support/scenes/team-scene.ts'
import { eventually } from '../support/until.ts'
import { customPath, startScene } from './scene.ts'

export async function startSharingScene(t: { teardown(close: () => Promise<void>): void }, dir?: string) {
  const closing = new Closing()
  t.teardown(() => closing.close())
  const own = { teardown: (close: () => Promise<void>) => void closing.keep(close, each => each()) }
  const scene = await startScene(own, {}, 'east', { acl: { tokens: { initialManagement: rootToken } }, ...(dir && { dir }) })
  const { api, parts, apply, synced } = scene
  if (!parts.tables.peering('west').value) await parts.peerings.generateToken({ peerName: 'west' })
  let passes = 0

  /** Resolves after a whole pass of the controller that began after this call. */
  async function settled(): Promise<void> {
    for (let i = 0; i < 2; i += 1) await apply('isthmus', 'imports/marker', { for: [`pass-${(passes += 1)}`] })
  }

  return {
    ...scene,
    settled,
    stop: () => closing.close(),
    /** Resolves with the exit code and all output. */
    cli: async (words: string, stdin?: object): Promise<string> => {
      const run = against(scene.url)
      const { code, stdout, stderr } = await run([...words.split(' '), '--token', rootToken], JSON.stringify(stdin))
      return `${code} ${stdout}${stderr}`
    },
    exports: () =>
      (parts.tables.configEntry('exported-services', 'default').value?.services ?? [])
        .flatMap(({ name, consumers }) => consumers.map(({ peer }) => `${name} to ${peer}`))
        .sort(),
    callers: (service = 'api') =>
      (parts.tables.configEntry('service-intentions', service).value?.sources ?? [])
        .map(each => `${each.name}${each.peer ? `@${each.peer}` : ''} ${accessText(each).replace(/ at .*/, '')}`)
        .sort(),
    status: async (namespace: string, rest: string): Promise<string | undefined> => {
      await settled()
      return synced(customPath(namespace, rest))
    },
    /** Waits until the server has seen the deletion, and no entry has a claim of the resource. */
    remove: async (namespace: string, rest: string): Promise<void> => {
      const [plural, name] = rest.split('/')
      api.delete(customPath(namespace, rest))
      const mirror = [...scene.cluster.resources].find(([kind]) => kind.plural === plural)![1]
      await eventually(() => !mirror.items.has(`${namespace}/${name}`))
      const claim = new RegExp(`"${plural!.slice(0, -1)}s?/${namespace}/${name}"`)
      await eventually(() => !claim.test(JSON.stringify(parts.tables.configEntries().value)))
    },
    /** The webhook's response to `kubectl apply`. */
    review: async (namespace: string, kind: string, name: string, spec: object, formerSpec?: object) => {
      const ca = parts.ca.roots().value.roots[0]!.rootCert
      const to = { host: '127.0.0.1', port: scene.webhookPort, servername: 'isthmus.isthmus.svc', ca, agent: false }
      const object = { kind, metadata: { name, namespace }, spec }
      const body = { request: { uid: '1', namespace, object, oldObject: formerSpec ? { ...object, spec: formerSpec } : null } }
      const [response] = await once(request({ ...to, method: 'POST', path: '/validate' }).end(JSON.stringify(body)), 'response')
      type Review = { response: { allowed: boolean; warnings?: string[]; status?: { message: string } } }
      return ((await json(response as IncomingMessage)) as Review).response
    },
  }
}
