// JSON with a checksum: no flipped bit changes its meaning, and readers that know no checksums can parse it.
import t from 'tap'
import { verifiedText, withChecksum } from '../../../src/lib/text/checked-json.ts'

const json = '{"name":"intruder","action":"deny"}'

t.test('no flipped bit gives other JSON', t => {
  const intact = withChecksum(json)
  const readings = new Set<string>()
  for (let bit = 0; bit < intact.length * 8; bit += 1) {
    const bytes = Buffer.from(intact)
    bytes[bit >> 3]! ^= 1 << (bit & 7)
    try {
      readings.add(JSON.stringify(JSON.parse(verifiedText(bytes))))
    } catch {
      // The damage was noticed.
    }
  }
  readings.delete(json)
  t.strictSame([...readings], [], 'no damage yields a different valid reading')
  t.end()
})

t.test('earlier releases and this one read each other', t => {
  t.equal(JSON.stringify(JSON.parse(withChecksum(json).toString())), json, 'text with a checksum is JSON')
  t.equal(verifiedText(Buffer.from(json)), json, 'text without one passes')
  t.equal(verifiedText(withChecksum(json)), json, 'the checksum is removed')
  t.end()
})
