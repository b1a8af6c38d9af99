// `--join FILE` without the @: the agent says what it took the text for, and how a file with a token is written.
import { writeFileSync } from 'node:fs'
import t from 'tap'
import { startAgent } from '../../../src/index.ts'

void t.test('an agent that was given the name of a file instead of @ and the name says so', async t => {
  const start = (name: string) =>
    startAgent({ dev: true, settings: { log_level: 'err', server: false, ports: { http: 0, dns: -1 } }, flags: { start_join: [name] } })
  const lacks = 'this agent has no credentials for joining; .*'
  await t.rejects(start('jt'), {
    message: new RegExp(`^"jt" is not a join token, so it is treated as a server address; a file with a token is written @FILE; ${lacks}`),
  })
  const before = process.cwd()
  process.chdir(t.testdir())
  t.teardown(() => process.chdir(before))
  writeFileSync('jt', 'a token')
  await t.rejects(start('jt'), {
    message: new RegExp(`^"jt" is treated as a server address, and there is a file jt; to join with the token in it, write @jt; ${lacks}`),
  })
})
