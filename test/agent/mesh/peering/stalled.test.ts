/**
 * A peer that stops reading while all exported services change repeatedly: the data waiting for it stays small, and once it reads again it
 * gets the latest state. Runs for a minute under ISTHMUS_DEEP=1.
 */
import { setFlagsFromString } from 'node:v8'
import { runInNewContext } from 'node:vm'
import t from 'tap'
import { decodeToken } from '../../../../src/mesh/peering/peering-token.ts'
import { ExportedService, type ReplicationMessage } from '../../../../src/wire/gen/peerstream.ts'
import { subscription, typeUrls } from '../../../../src/wire/peering/peer-stream.ts'
import { Caller } from '../../apis/grpc/client.ts'
import { Cluster, until } from './cluster.ts'

const deep = process.env['ISTHMUS_DEEP'] === '1'
const [services, stalledMs] = deep ? [3000, 60_000] : [700, 2000]
const mostMiB = 64

setFlagsFromString('--expose-gc')
const collect = runInNewContext('gc') as () => void
function heldMiB(): number {
  collect()
  const { heapUsed, external } = process.memoryUsage()
  return (heapUsed + external) / 1024 / 1024
}

void t.test(`a peer that stops reading for ${stalledMs / 1000} s costs little and misses nothing`, { timeout: 600_000 }, async t => {
  const cluster = await Cluster.start('dc1')
  const caller = new Caller(cluster.plaintext!.port)
  t.teardown(async () => {
    caller.close()
    await cluster.close()
  })
  const write = (version: string) =>
    Promise.all(
      Array.from({ length: services }, (_, i) =>
        cluster.register('n', `s${i}`, `s${i}`, 'passing', { meta: { version, note: 'x'.repeat(2000) } }),
      ),
    )
  await write('0')
  await cluster.export({ '*': ['p'] })

  const decoded = decodeToken(await cluster.peerings.generateToken({ peerName: 'p' }))
  if (!decoded.ok) throw new Error(decoded.message)
  const { peerId: PeerID, establishmentSecret: EstablishmentSecret } = decoded.token
  const answer = await caller.exchange({ PeerID, EstablishmentSecret })
  if (!('secret' in answer)) throw new Error(answer.details)
  const open: ReplicationMessage = { Payload: { $case: 'open', value: { PeerID, StreamSecretID: answer.secret, Remote: undefined } } }
  const { call, received } = caller.stream(open, subscription(typeUrls.service, PeerID), subscription(typeUrls.list, PeerID))

  /** The version of each service that the peer last received. */
  const told = new Map<string, string | undefined>()
  const read = (): void => {
    for (const { Payload } of received.splice(0)) {
      if (Payload?.$case !== 'response' || Payload.value.ResourceURL !== typeUrls.service) continue
      const [instance] = ExportedService.decode(Payload.value.Resource!.value).Nodes
      if (instance) told.set(Payload.value.ResourceID, instance.Service?.Meta.get('version'))
    }
  }
  const has = (version: string) => (): boolean => {
    read()
    return told.size === services && [...told.values()].every(each => each === version)
  }
  await until(has('0'), 120_000)

  // Change everything once first, so that the first measurement includes the fixed cost of reading.
  await write('1')
  await until(has('1'), 120_000)
  const before = heldMiB()
  call.pause()
  const endMs = performance.now() + stalledMs
  let version = 1
  let largest = 0
  do {
    version += 1
    await write(String(version))
    largest = Math.max(largest, heldMiB() - before)
  } while (performance.now() < endMs)
  t.ok(largest < mostMiB, `${version} versions of ${services} services cost ${largest.toFixed(1)} MiB`)
  call.resume()
  await until(has(String(version)), 120_000)
  t.pass('the peer has the latest state of all')
})
