// What docs/ says of the program is what the program says of itself, and its links lead somewhere. docs-blocks.test.ts runs its commands.
import { execFile } from 'node:child_process'
import { existsSync, readdirSync, readFileSync } from 'node:fs'
import { dirname, join, normalize } from 'node:path'
import { promisify } from 'node:util'
import t from 'tap'
import { whyCodes } from '../src/mesh/failure-reasons.ts'
import { cliPath } from './support/processes.ts'

const pages = [
  ...readdirSync('.').filter(name => name.endsWith('.md')),
  ...readdirSync('docs').map(name => join('docs', name)),
  ...readdirSync('examples').map(name => join('examples', name, 'README.md')),
  'bench/README.md',
].filter(existsSync)

t.test('routes, commands, metrics and configuration keys are those of the program', async t => {
  const check = promisify(execFile)(process.execPath, ['scripts/docs.js', '--check', dirname(dirname(cliPath))])
  const said = await check.then(
    ({ stdout }) => stdout,
    (error: { stdout: string; stderr: string }) => error.stdout + error.stderr,
  )
  t.equal(said, '')
})

t.test('docs/why.md has every code of an explanation, and no other', t => {
  const page = readFileSync('docs/why.md', 'utf8')
  const cells = [...page.matchAll(/^\| (`.*?) \|/gm)].flatMap(match => [...match[1]!.matchAll(/`([a-z-]+)`/g)].map(each => each[1]!))
  t.same(cells.toSorted(), whyCodes.toSorted())
  t.end()
})

/** The anchors that headings get on a forge. */
function anchors(page: string): string[] {
  return [...readFileSync(page, 'utf8').matchAll(/^#+ (.+)$/gm)].map(match =>
    match[1]!
      .toLowerCase()
      .replaceAll(/[^\w\s-]/g, '')
      .replaceAll(' ', '-'),
  )
}

t.test('every link within the repository leads to a page and a heading that exist', t => {
  const broken = pages.flatMap(page =>
    [...readFileSync(page, 'utf8').matchAll(/\]\((?!https?:)([^)#\s]*)(?:#([^)\s]+))?\)/g)]
      .filter(([, path, anchor]) => {
        const target = path === '' ? page : normalize(join(dirname(page), path!))
        return !existsSync(target) || (anchor !== undefined && !anchors(target).includes(anchor))
      })
      .map(([link]) => `${page}: ${link}`),
  )
  t.same(broken, [])
  t.end()
})

t.test('every page of docs/ is in the table of the README', t => {
  const readme = readFileSync('README.md', 'utf8')
  t.same(
    readdirSync('docs').filter(name => !readme.includes(`(docs/${name})`)),
    [],
  )
  t.end()
})
