// The program on a Node that is too old.
import { spawnSync } from 'node:child_process'
import t from 'tap'
import { cliPath } from '../support/processes.ts'

const directory = t.testdir({ 'old.cjs': `Object.defineProperty(process.versions, 'node', { value: '24.16.0' })` })
const result = spawnSync(process.execPath, ['--require', `${directory}/old.cjs`, cliPath, 'version'], { encoding: 'utf8' })
t.match(result, { status: 1, stderr: /^isthmus needs Node 26.*\n$/ }, 'one line names the versions that work')
