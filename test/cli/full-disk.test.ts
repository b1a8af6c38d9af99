// Commands that write files while the disk is full: a limit on the size of files stands for it.
import { execFile } from 'node:child_process'
import { readdirSync, readFileSync, statSync, symlinkSync, writeFileSync } from 'node:fs'
import { join } from 'node:path'
import { fileURLToPath } from 'node:url'
import t from 'tap'
import { agentWithHttp } from '../support/scenes/agent-parts.ts'

const program = fileURLToPath(new URL('../../bin/isthmus.js', import.meta.url))
const skip = process.platform === 'linux' ? false : 'the limit on file sizes is made by a Linux shell'

/** Runs a command whose files may have this many KiB. */
function isthmus(args: string[], { cwd, kib, url = '' }: { cwd: string; kib: number | 'unlimited'; url?: string }) {
  const env = { PATH: process.env.PATH ?? '', ...(url && { ISTHMUS_HTTP_ADDR: url }) }
  return new Promise<{ code: number; stdout: string; stderr: string }>(resolve => {
    const command = ['--norc', '-c', `ulimit -f ${kib}; exec "$@"`, 'bash', process.execPath, program, ...args]
    execFile('bash', command, { cwd, env }, (error, stdout, stderr) => resolve({ code: Number(error?.code ?? 0), stdout, stderr }))
  })
}

void t.test('a snapshot that cannot be written leaves the former one, or no file', { skip }, async t => {
  const agent = await agentWithHttp()
  t.teardown(() => agent.close())
  const cwd = t.testdir({ 'good.snap': 'the last good backup' })
  const save = (file: string, kib: number | 'unlimited') => isthmus(['snapshot', 'save', file], { cwd, kib, url: agent.url })
  for (const file of ['good.snap', 'new.snap']) {
    const { code, stdout, stderr } = await save(file, 1)
    t.same({ code, stdout }, { code: 1, stdout: '' })
    t.match(stderr, new RegExp(`^Error writing snapshot file: EFBIG.*; no snapshot was saved, and a former ${file} is unchanged\\n$`))
  }
  t.same(readdirSync(cwd), ['good.snap'])
  t.equal(readFileSync(join(cwd, 'good.snap'), 'utf8'), 'the last good backup')

  symlinkSync('good.snap', join(cwd, 'latest.snap'))
  t.match(await save('latest.snap', 'unlimited'), { code: 0, stderr: '' })
  t.same(readdirSync(cwd), ['good.snap', 'latest.snap'], 'a link stays one, and nothing else is left')
  t.match(await isthmus(['snapshot', 'inspect', 'good.snap'], { cwd, kib: 'unlimited' }), { code: 0, stderr: '' })
  t.match(await save('new.snap', 'unlimited'), { code: 0, stderr: '' })
  t.equal(statSync(join(cwd, 'new.snap')).mode & 0o777, 0o600)
})

void t.test('tls writes a certificate and its key, or neither, so that the command can be repeated', { skip }, async t => {
  const cwd = t.testdir()
  const refused = await isthmus(['tls', 'ca', 'create'], { cwd, kib: 0 })
  t.match(refused, { code: 1, stdout: '', stderr: /^cannot write consul-agent-ca.pem and consul-agent-ca-key.pem: EFBIG/ })
  t.same(readdirSync(cwd), [])
  t.match(await isthmus(['tls', 'ca', 'create'], { cwd, kib: 'unlimited' }), { code: 0, stderr: '' })
  writeFileSync(join(cwd, 'dc1-cli-consul-0.pem'), 'not ours')
  t.match(await isthmus(['tls', 'cert', 'create', '-cli'], { cwd, kib: 0 }), { code: 1 })
  t.same(readdirSync(cwd), ['consul-agent-ca-key.pem', 'consul-agent-ca.pem', 'dc1-cli-consul-0.pem'])
})
