// Every example runs as its README tells it, in processes of its own.
import { execFile } from 'node:child_process'
import { existsSync, readdirSync } from 'node:fs'
import { join } from 'node:path'
import { promisify } from 'node:util'
import t from 'tap'

const run = promisify(execFile)

t.setTimeout(600_000)

// Unit files are tried in e2e/systemd.test.ts, and what needs network namespaces in .ci/run.
const folders = readdirSync('examples', { withFileTypes: true }).filter(each => existsSync(join('examples', each.name, 'run.js')))

// Each has ports of its own. With all at once, a busy machine starts their processes too slowly for the timeouts of the commands.
t.jobs = 2

for (const { name } of folders) {
  t.test(`the example ${name} comes true`, async t => {
    const folder = join('examples', name)
    t.ok(existsSync(join(folder, 'README.md')), 'it tells its story')
    const { stdout } = await run(process.execPath, [join(folder, 'run.js')], { timeout: 300_000 })
    t.match(stdout, /it came true\n$/)
  })
}
