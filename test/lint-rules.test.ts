// The rules of scripts/lint-rules.js, as `npm run lint` configures them.
import { spawnSync } from 'node:child_process'
import { writeFileSync } from 'node:fs'
import { join } from 'node:path'
import t from 'tap'
import { temporaryDirectory } from './support/temporary-directory.ts'

const vacuous = [
  't.match(x, [])',
  't.match(x, { problems: [] as string[] })',
  't.matchStrict(x, [1, { meta: {} }])',
  't.has(x, { problems: y ? [1] : [] })',
  't.hasStrict(x, { names: new Set() })',
  't.notMatch(x, { problems: [] })',
  't.throws(x, { causes: [] })',
  't.rejects(x, { causes: y ?? [] })',
]
const strict = [
  't.match(x, { ...y, problems: { length: 0 } })',
  "t.match(x, { stderr: '' })",
  't.match(x ?? {}, [Object, 1])',
  't.matchOnly(x, { problems: [] })',
  't.strictSame(x, [])',
]

function lint(lines: string[]): string {
  const file = join(temporaryDirectory('lint'), 'sample.ts')
  writeFileSync(file, lines.join('\n'))
  const flags = ['--config', '.oxlintrc.json', '--format', 'unix', file]
  return spawnSync(process.execPath, ['node_modules/oxlint/bin/oxlint', ...flags], { encoding: 'utf8' }).stdout
}

t.test('the linter rejects a file whose types Node cannot strip', async t => {
  t.match(lint(['const one: number = 1', 'for (const of of [one]) console.log(of)']), /cannot strip .*\(line 2\).*strippable/)
})

t.test('the linter rejects the patterns that match any collection', async t => {
  const lines = [...vacuous, ...strict]
  const rejected = [...lint(lines).matchAll(/:(\d+):\d+: .*no-vacuous-pattern/g)].map(([, line]) => lines[Number(line) - 1])
  t.strictSame(new Set(rejected), new Set(vacuous))
})

t.test('the accepted patterns can fail', async t => {
  t.notMatch({ problems: ['a'] }, { problems: { length: 0 } }, 'match compares the length')
  t.notHas({ problems: ['a'] }, { problems: { length: 0 } }, 'has compares the length')
  t.notMatch({ stderr: 'a' }, { stderr: '' }, 'an empty string matches no other string')
})
