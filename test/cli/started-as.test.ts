// Commands that `isthmus dev` prints begin as the one that started it.
import { delimiter } from 'node:path'
import t from 'tap'
import { startedAs } from '../../src/cli/commands/dev/started-as.ts'

t.test('printed commands work in the shell that isthmus was started from', t => {
  const path = ['/usr/bin', '/usr/local/bin'].join(delimiter)
  const as = (script: string) => startedAs(script, '/home/me/app', path)
  t.same(as('/usr/local/bin/isthmus'), 'isthmus')
  t.same(as('/home/me/app/node_modules/.bin/isthmus'), 'npx isthmus')
  t.same(as('/home/me/app/dist/bin/isthmus.js'), 'node dist/bin/isthmus.js')
  t.same(as('/home/me/isthmus/dist/bin/isthmus.js'), 'node /home/me/isthmus/dist/bin/isthmus.js')
  t.same(as('/home/me/my apps/isthmus.js'), 'node "/home/me/my apps/isthmus.js"')
  t.same(as('/opt/tools/isthmus'), '/opt/tools/isthmus')
  t.end()
})
