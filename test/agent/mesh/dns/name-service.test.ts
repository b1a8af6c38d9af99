// What agents of other hosts may send: anything. They get an answer or a reason, and nothing else.
import t from 'tap'
import { NameService } from '../../../../src/agent/mesh/dns/name-service.ts'
import { systemClock } from '../../../../src/lib/clock.ts'
import { MeshError } from '../../../../src/lib/errors.ts'
import { nameKeyOf, nameKinds, NamesReply, parseNameKey } from '../../../../src/wire/dns/remote-names.ts'
import * as fc from '../../../support/fast-check.ts'
import { startScene } from './golden-catalog.ts'

const runs = process.env['ISTHMUS_DEEP'] === '1' ? 20_000 : 500

void t.test('parsing the key of a DNS name returns its kind, peer and name', async t => {
  const text = fc.string({ unit: 'grapheme' })
  await fc.assert(
    fc.property(fc.constantFrom(...nameKinds), text, text, (kind, peer, name) => {
      t.same(parseNameKey(nameKeyOf({ kind, peer, name })), { kind, peer, name })
    }),
  )
  for (const key of ['', 'service', 'service/web', 'other//web', 'service/%zz/web']) t.equal(parseNameKey(key), undefined, key)
})

void t.test('whatever an agent sends gets a reply that can be read, or a clear refusal', async t => {
  const scene = await startScene('dc1')
  const service = new NameService({ ...scene.options, clock: systemClock })
  t.teardown(async () => {
    service.close()
    await scene.close()
  })
  const key = fc.oneof(
    fc.string(),
    fc.tuple(fc.constantFrom(...nameKinds), fc.string(), fc.string()).map(parts => parts.join('/')),
    fc.constantFrom('service//web', 'reverse//::1', 'query//__proto__', 'node//constructor', 'virtual/%E0%A4%A/x'),
  )
  const call = fc.record(
    {
      session: fc.constantFrom('a', 'b', '', 7),
      begin: fc.constantFrom({ token: '' }, { token: 'x' }, {}, null),
      ask: fc.array(fc.tuple(key, fc.string())),
      drop: fc.array(key),
    },
    { requiredKeys: [] },
  )
  const body = fc.oneof(
    { weight: 5, arbitrary: call.map(each => Buffer.from(JSON.stringify(each))) },
    fc.uint8Array().map(each => Buffer.from(each)),
    fc.json().map(each => Buffer.from(each)),
  )
  let replies = 0
  await fc.assert(
    fc.asyncProperty(body, async body => {
      try {
        NamesReply.parse(JSON.parse((await service.answer(body, { id: 'n' }, new AbortController().signal)).toString()))
        replies += 1
      } catch (error) {
        if (!(error instanceof MeshError) || error.code !== 'bad-request') throw error
      }
    }),
    { numRuns: runs },
  )
  t.ok(replies > 10, `${replies} replies`)
})
