/** HCL: nothing is thrown, an error points into the text, a leading comment changes nothing, and values are plain JSON. */
import assert from 'node:assert/strict'
import { readdirSync, readFileSync } from 'node:fs'
import { parseHcl } from '../../../src/lib/text/hcl.ts'

export const covers = ['lib/text/hcl.ts']

export const seeds = () => [
  Buffer.from('a "b" { c = [1, -2.5e3, 0x1f, true, "\\u00e9\\x41\\101${d}"] /* e */ }\n__proto__ { x = 1 }\nf = <<-END\n  g\n  END\n'),
  ...readdirSync('examples', { recursive: true, encoding: 'utf8' })
    .filter(file => file.endsWith('.hcl'))
    .map(file => readFileSync(`examples/${file}`)),
]

export function fuzz(input: Buffer): boolean {
  const text = input.toString()
  const result = parseHcl(text)
  if (!result.ok) {
    assert.ok(result.line >= 1 && result.line <= text.split('\n').length && result.column >= 1)
    return false
  }
  assert.deepEqual(parseHcl(`# comment\n${text.replace(/^\uFEFF/, '')}`), result)
  JSON.stringify(result.value, (_key, value: unknown) => {
    if (typeof value === 'number') assert.ok(Number.isFinite(value))
    if (typeof value === 'object') assert.ok([null, Object.prototype, Array.prototype].includes(Object.getPrototypeOf(value) as object))
    return value
  })
  return true
}
