// The archive runs through a link, with no other Node on the PATH. If root runs the test, the user is one who cannot write to the directory.
import { execFile } from 'node:child_process'
import { once } from 'node:events'
import { chmodSync, cpSync, readdirSync, readFileSync, rmSync, symlinkSync } from 'node:fs'
import { createServer } from 'node:http'
import type { AddressInfo } from 'node:net'
import { basename, join } from 'node:path'
import { promisify } from 'node:util'
import t from 'tap'
import { which } from '../../bench/machine/programs.ts'
import { temporaryDirectory } from '../support/temporary-directory.ts'
import { artefact, unpackArchive } from './artefacts.ts'

const directory = unpackArchive()
const home = temporaryDirectory('user')
chmodSync(home, 0o1777)
symlinkSync(join(directory, 'bin/isthmus'), join(home, 'isthmus'))
symlinkSync(which('readlink')!, join(home, 'readlink'))
const uid = process.getuid!() === 0 ? 65_534 : undefined
const options = { cwd: home, uid, gid: uid, env: { PATH: home, HOME: home, TMPDIR: home } }
const run = async (program: string, ...args: string[]) => (await promisify(execFile)(program, args, options)).stdout
const read = (path: string) => readFileSync(join(directory, path), 'utf8')

t.test('the demo runs, and advises commands that this user has', async t => {
  const output = await run('isthmus', 'dev', '--demo', '--once')
  t.equal(output.match(/web asked api and got 200/g)?.length, 2, 'both calls pass')
  t.match(output, /\$ isthmus /)
  t.notMatch(output, /isthmus\.js|\bnp[mx]\b/)
})

t.test('load finds its worker thread', async t => {
  const server = createServer((_, response) => response.end())
  await once(server.listen(0, '127.0.0.1').unref(), 'listening')
  const url = `http://127.0.0.1:${(server.address() as AddressInfo).port}/`
  t.match(await run('isthmus', 'load', url, '--rate', '500', '--duration', '200ms'), /^statuses +200: \d+$/m)
})

t.test('the packages that the program loads only at first use are complete', async t => {
  const script = `const load = require('node:module').createRequire(process.argv[1])
    load('http-proxy').createProxyServer()
    load('koffi').load(null).func('int getpid()')() === process.pid`
  t.equal(await run(join(directory, 'runtime/bin/node'), '-p', script, join(directory, 'dist/bin/program/proxy.cjs')), 'true\n')
})

t.test('the CycloneDX list names what ships, and no build tool', async t => {
  type Named = { name: string; version: string }
  const idOf = ({ name, version }: Named) => `${name}@${version}`
  const listed = (JSON.parse(read('sbom.cdx.json')) as { components: Named[] }).components.map(idOf)
  const manifests = readdirSync(directory, { recursive: true, encoding: 'utf8' }).filter(path => /^node_modules.*package\.json$/.test(path))
  const shipped = [
    `node@${/Runtime: Node v(\S+)/.exec(await run('isthmus', 'version'))![1]}`,
    ...manifests.map(path => idOf(JSON.parse(read(path)) as Named)),
    ...read('THIRD-PARTY-LICENSES.txt').match(/(?<=^==== )[^:]+/gm)!,
  ]
  t.same(
    shipped.filter(each => !listed.includes(each)),
    [],
    'nothing is missing',
  )
  t.notMatch(listed.join(' '), /\b(?:typescript|esbuild)@/)
  t.match(read('runtime/licenses/nodejs/LICENSE'), /Copyright Node\.js contributors/)
})

t.test('the program and the file name agree on whether this is a test build', async t => {
  t.equal((await run('isthmus', 'version')).includes('test build'), basename(artefact('.tar.xz')).includes('-test-'))
})

t.test('a damaged installation gets advice that needs no npm', async t => {
  cpSync(join(directory, 'bin/isthmus'), join(home, 'copied'))
  await t.rejects(run('copied', 'version'), { code: 1, stderr: /link to its bin\/isthmus instead of copying it/ })
  rmSync(join(directory, 'node_modules/@lmdb'), { recursive: true })
  await t.rejects(run('isthmus', 'dev', '--once'), { code: 1, stderr: /^(?!.*npm).*native module of lmdb.*Install isthmus again/s })
})
