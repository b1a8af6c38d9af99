// The handshake of a reverse session gets only the roots of the cluster that its server name announces.
import t from 'tap'
import { meshGatewayId } from '../../../../src/mesh/names/spiffe.ts'
import { HandshakeQueue } from '../../../../src/proxy/gateway/handshake-queue.ts'
import { AcceptedSessions } from '../../../../src/proxy/gateway/reverse/accepted-sessions.ts'
import { clusterTag, reverseServerName } from '../../../../src/proxy/gateway/reverse/handshake.ts'
import { reverseLimits } from '../../../../src/proxy/gateway/reverse/limits.ts'
import { eastDomain, metricOf, until, westDomain } from '../../../support/scenes/proxy-scene.ts'
import { northDomain, startReverse } from './scene.ts'

t.test('a gateway announces its cluster', async t => {
  const { dial, sessions } = await startReverse(t)
  const added = t.capture(AcceptedSessions.prototype, 'add', Reflect.get(AcceptedSessions.prototype, 'add'))
  dial()
  await until(async () => (await sessions()) > 0)
  t.match(added.calls[0]!.args[1], { gateway: new RegExp(`^${clusterTag(westDomain)}`) })
})

t.test('the tag selects the roots', async t => {
  const scene = await startReverse(t)
  const { mint, northRoot, own, sessions } = scene
  const north = await mint.leaf(northRoot, { san: `URI:${meshGatewayId(northDomain, 'north')}` })
  const dialAs = (gateway: string) =>
    scene.session(north, 1, { servername: reverseServerName({ gateway, number: 1, replaces: 0 }, eastDomain) })
  await dialAs(`${clusterTag(westDomain)}a`)
  await until(async () => (await metricOf(own, 'isthmus_proxy_refused_total\\{[^}]*reason="tls"[^}]*\\}')) > 0)
  t.equal(await sessions('north'), 0, 'the tag of another peer fails the handshake')
  await dialAs(`${clusterTag('unknown.consul')}0123456789abcdef`)
  await until(async () => (await metricOf(own, 'isthmus_proxy_refused_total\\{[^}]*reason="tls"[^}]*\\}')) > 1)
  t.equal(await sessions('north'), 0, 'an unknown tag does not get the roots of all peers')
  await dialAs(`${clusterTag(northDomain)}a`)
  await t.resolves(
    until(async () => (await sessions('north')) === 1),
    'the own tag is accepted',
  )
  await dialAs('0123456789abcdef')
  await t.resolves(
    until(async () => (await sessions('north')) === 2),
    'an earlier release sends no tag, and is accepted',
  )
})

t.test('handshakes wait in a queue, for less time than their dialler', async t => {
  const { dial, sessions } = await startReverse(t)
  const queued = t.capture(HandshakeQueue.prototype, 'add', Reflect.get(HandshakeQueue.prototype, 'add'))
  dial()
  await until(async () => (await sessions()) > 0)
  t.ok(queued.calls[0]!.args[2]! < reverseLimits.connectMs)
})
