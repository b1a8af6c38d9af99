// Finds duplicate keys in a JSON map, with their position. The same key in two maps is not a duplicate.
import t from 'tap'
import { duplicateKeys } from '../../../src/lib/text/json-keys.ts'

t.test('keys that stand twice are named with their path and line', t => {
  const cases: [string, unknown][] = [
    ['{}', []],
    ['[{"a": 1}, {"a": 2}]', []],
    ['{"a": "b", "b": "a", "c": ["a", "a", {"a": 1}]}', []],
    ['{"a": 1, "a": 2}', [{ path: 'a', line: 1 }]],
    [
      '{\n  "a": {"b": ",\\"{"},\n  "a": {"b": 1,\n "b": 2}\n}',
      [
        { path: 'a', line: 3 },
        { path: 'a.b', line: 4 },
      ],
    ],
    ['{"\\u0061": 1, "a": 2}', [{ path: 'a', line: 1 }]],
  ]
  for (const [text, expected] of cases) t.same(duplicateKeys(text), expected, text)
  t.end()
})
