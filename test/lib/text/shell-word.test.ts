// A shell reads back what was written.
import { execFileSync } from 'node:child_process'
import t from 'tap'
import { shellWord } from '../../../src/lib/text/shell-word.ts'

t.test('any text is one word', { skip: process.platform === 'win32' }, t => {
  const texts = ['web', '*', "o'neill", 'a b', '$(id); `id` && x', '/a?b=1&c=2', '', '"', '\\', 'two\nlines', 'ä@west']
  const read = execFileSync('/bin/sh', ['-c', `printf '%s\\0' ${texts.map(shellWord).join(' ')}`], { encoding: 'utf8' })
  t.same(read.split('\0').slice(0, -1), texts)
  t.equal(shellWord('api@west'), 'api@west', 'and a plain one stays as it is')
  t.end()
})
