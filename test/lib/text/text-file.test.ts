// Text files of any system are decoded correctly, or refused with the remedy.
import t from 'tap'
import { decodeText } from '../../../src/lib/text/text-file.ts'

const text = 'site = "Zürich"\nrack = 1\n'

t.test('UTF-8 and marked UTF-16 give the same text, also with the line ends of Windows', async t => {
  for (const written of [text, text.replaceAll('\n', '\r\n')]) {
    const marked = `\uFEFF${written}`
    t.equal(decodeText(Buffer.from(written), 'a.hcl'), text, 'UTF-8')
    t.equal(decodeText(Buffer.from(marked), 'a.hcl'), text, 'UTF-8 with a byte-order mark')
    t.equal(decodeText(Buffer.from(marked, 'utf16le'), 'a.hcl'), text, 'UTF-16LE')
    t.equal(decodeText(Buffer.from(marked, 'utf16le').swap16(), 'a.hcl'), text, 'UTF-16BE')
  }
  t.equal(decodeText(Buffer.alloc(0), 'a.hcl'), '', 'an empty file')
})

t.test('other bytes are refused', async t => {
  const cases = {
    'Windows-1252': Buffer.from(text, 'latin1'),
    'UTF-16 without a byte-order mark': Buffer.from('rack = 1', 'utf16le'),
    'UTF-16 that ends within a character': Buffer.from([0xff, 0xfe, 0x41]),
  }
  for (const [name, bytes] of Object.entries(cases))
    t.throws(() => decodeText(bytes, 'a.hcl'), { code: 'invalid', message: 'a.hcl is not UTF-8 text; save it as UTF-8' }, name)
})
