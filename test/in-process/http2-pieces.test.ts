// However the bytes of a connection arrive, they are cut exactly after its header blocks.
import t from 'tap'
import { Http2Pieces } from '../../src/in-process/http2-pieces.ts'
import { flag, frame, headerBytes, writeHeader } from '../../src/proxy/http2/wire/frames.ts'
import * as fc from '../support/fast-check.ts'

t.test('HTTP/2 data is split only at the ends of header blocks', async t => {
  const frames = fc.array(fc.record({ type: fc.nat(10), flags: fc.nat(15), payload: fc.uint8Array({ maxLength: 40 }) }))
  const property = fc.property(frames, fc.iterator(fc.integer({ min: 1, max: 60 }), { minLength: Infinity }), (list, sizes) => {
    const wanted: number[] = []
    let bytes = Buffer.alloc(0)
    for (const { type, flags, payload } of list) {
      const header = Buffer.alloc(headerBytes)
      writeHeader(header, 0, payload.length, type, flags, 1)
      bytes = Buffer.concat([bytes, header, payload])
      if ((type === frame.headers || type === frame.continuation) && flags & flag.endHeaders) wanted.push(bytes.length)
    }
    const pieces = new Http2Pieces()
    const found: number[] = []
    for (let at = 0; at < bytes.length;) {
      const piece = bytes.subarray(at, at + (sizes.next().value as number))
      const cut = pieces.cut(piece)
      at += cut < 0 ? piece.length : cut
      if (cut >= 0) found.push(at)
    }
    return found.join() === wanted.join()
  })
  await t.resolves(fc.assert(property, { seed: 1, numRuns: process.env['ISTHMUS_DEEP'] ? 50_000 : 1000 }))
})
