// The demo, as `npm run demo -- --once` runs it: it completes quickly and leaves no processes or files.
import { exec } from 'node:child_process'
import { readdir } from 'node:fs/promises'
import { promisify } from 'node:util'
import t from 'tap'
import { needsProgram } from '../support/needs.ts'
import { ownNow } from '../support/own-time.ts'
import { cliPath, start, within } from '../support/processes.ts'
import { checkSpeed } from '../support/speed.ts'
import { temporaryDirectory } from '../support/temporary-directory.ts'

t.test('the demo tells the whole story and leaves nothing behind', async t => {
  const scratch = temporaryDirectory('demo')
  const began = ownNow()
  const demo = start(process.execPath, [cliPath, 'dev', '--demo', '--once'], { TMPDIR: scratch })
  t.teardown(() => demo.stop('SIGKILL'))
  const code = await within('the demo ends', new Promise(resolve => demo.child.once('exit', resolve)), 300_000)
  t.equal(code, 0, demo.log())
  checkSpeed(t, 'the demo', ownNow() - began, 30_000)
  const answers = [...demo.log().matchAll(/web asked api and got (\d{3})/g)].map(match => match[1])
  t.same(answers, ['403', '200', '403', '200'], 'not yet allowed, allowed, denied, allowed again')
  t.match(demo.log(), /"caller":"spiffe:\/\/[0-9a-f-]+\.consul\/ns\/default\/dc\/east\/svc\/web"/)
  t.same(await readdir(scratch), [], 'its temporary directory is empty')
})

t.test('dev stays until it is told to end, and ends in order', async t => {
  const scratch = temporaryDirectory('dev')
  const dev = start(process.execPath, [cliPath, 'dev'], { TMPDIR: scratch })
  t.teardown(() => dev.stop('SIGKILL'))
  const end = Date.now() + 30_000
  while (!/Ctrl-C ends both/.test(dev.log()) && dev.child.exitCode === null && Date.now() < end)
    await new Promise(resolve => setTimeout(resolve, 50))
  const web = /curl (http:\/\/127\.0\.0\.1:\d+\/)$/m.exec(dev.log())?.[1]
  t.ok(web, 'it prints what to try')
  const answer = await fetch(web!)
  t.match(await answer.text(), /web asked api and got 200/)
  const skip = needsProgram('dig') || needsProgram('curl')
  await t.test('the suggested lookup gives an address that can be called', { skip }, async t => {
    const { stdout } = await promisify(exec)(/^.*\$\(dig .*$/m.exec(dev.log())![0], { env: { PATH: process.env['PATH'] } })
    t.match(stdout, /"app":"api".*svc\/web/)
  })
  await dev.stop('SIGINT')
  t.equal(dev.child.exitCode, 0)
  t.same(await readdir(scratch), [])
})
