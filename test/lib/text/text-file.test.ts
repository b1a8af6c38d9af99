// Text files of any system are decoded correctly, or refused with their encoding and the position.
import t from 'tap'
import { decodeText } from '../../../src/lib/text/text-file.ts'
import * as fc from '../../support/fast-check.ts'

const text = 'site = "Zürich"\nrack = 1\n'
const utf16be = (value: string) => Buffer.from(value, 'utf16le').swap16()

t.test('UTF-8 and UTF-16 give the same text, with and without a byte-order mark, and with the line ends of Windows', t => {
  for (const written of [text, text.replaceAll('\n', '\r\n')]) {
    for (const each of [written, `\uFEFF${written}`]) {
      t.equal(decodeText(Buffer.from(each), 'a.hcl'), text)
      t.equal(decodeText(Buffer.from(each, 'utf16le'), 'a.hcl'), text)
      t.equal(decodeText(utf16be(each), 'a.hcl'), text)
    }
  }
  t.equal(decodeText(Buffer.alloc(0), 'empty'), '')
  t.equal(decodeText(Buffer.from('a'), 'one'), 'a')
  t.end()
})

t.test('Windows-1252 is refused with its place', t => {
  t.throws(() => decodeText(Buffer.from('a = 1\nsite = "Z\xfcrich"', 'latin1'), 'a.hcl'), {
    code: 'invalid',
    message: 'a.hcl is not UTF-8: line 2, column 10 has the byte 0xfc, which is "ü" in Windows-1252; save the file as UTF-8',
  })
  t.throws(() => decodeText(Buffer.from('\x80', 'latin1'), 'x'), /line 1, column 1 has the byte 0x80, which is "€"/)
  t.throws(() => decodeText(Buffer.from('é\xe9', 'latin1'), 'x'), /line 1, column 1 has the byte 0xe9/)
  t.end()
})

t.test('what is no text is refused', t => {
  t.throws(() => decodeText(Buffer.from('abc\0def'), 'x'), /x is not text: line 1, column 4 has a zero byte/)
  t.throws(
    () => decodeText(Buffer.from([0xff, 0xfe, 0x41]), 'x'),
    /x is not text: it begins as UTF-16 and ends in the middle of a character/,
  )
  t.end()
})

t.test('the first byte that is no UTF-8 is the one that is named', t => {
  fc.assert(
    fc.property(fc.string({ unit: 'grapheme', minLength: 2 }), fc.string({ unit: 'grapheme' }), (before, after) => {
      const head = `x${before.replaceAll(/[\0\r\n]/g, '')}`
      try {
        decodeText(Buffer.concat([Buffer.from(head), Buffer.from([0xff]), Buffer.from(after)]), 'x')
        return false
      } catch (error) {
        return String(error).includes(`column ${head.length + 1} has the byte 0xff`)
      }
    }),
  )
  t.pass()
  t.end()
})
