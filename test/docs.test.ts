// What docs/ says of the program is what the program says of itself, and its links lead somewhere. docs-blocks.test.ts runs its commands.
import { execFile, execFileSync } from 'node:child_process'
import { existsSync, readdirSync, readFileSync } from 'node:fs'
import { dirname, join, normalize } from 'node:path'
import { promisify } from 'node:util'
import t from 'tap'
import { examples } from '../src/cli/help.ts'
import { whyCodes } from '../src/mesh/failures/failure-reasons.ts'
import { cliPath } from './support/processes.ts'

const files = execFileSync('git', ['ls-files', '--cached', '--others', '--exclude-standard'], { encoding: 'utf8' })
  .split('\n')
  .filter(path => existsSync(path) && !path.startsWith('test/golden/'))
const pages = files.filter(path => path.endsWith('.md'))

t.test('routes, commands, metrics and configuration keys are those of the program', async t => {
  const check = promisify(execFile)(process.execPath, ['scripts/docs.js', '--check', dirname(dirname(cliPath))])
  const said = await check.then(
    ({ stdout }) => stdout,
    (error: { stdout: string; stderr: string }) => error.stdout + error.stderr,
  )
  t.equal(said, '')
})

t.test('docs/api.md has every code of an explanation, and no other', t => {
  const page = readFileSync('docs/api.md', 'utf8').split('\n## Codes of why\n')[1]!
  const cells = [...page.matchAll(/^\| (`.*?) \|/gm)].flatMap(match => [...match[1]!.matchAll(/`([a-z-]+)`/g)].map(each => each[1]!))
  t.same(cells.toSorted(), whyCodes.toSorted())
  t.end()
})

/** The anchors that headings get on a forge. */
function anchors(page: string): string[] {
  return [
    ...readFileSync(page, 'utf8')
      .replaceAll(/^```[^]*?^```/gm, '')
      .matchAll(/^#+ (.+)$/gm),
  ].map(match =>
    match[1]!
      .toLowerCase()
      .replaceAll(/[^\w\s-]/g, '')
      .replaceAll(' ', '-'),
  )
}

const isBroken = (path: string, anchor?: string) => !existsSync(path) || (anchor !== undefined && !anchors(path).includes(anchor))

t.test('every link within the repository leads to a page and a heading that exist', t => {
  const broken = pages.flatMap(page =>
    [...readFileSync(page, 'utf8').matchAll(/\]\((?!https?:)([^)#\s]*)(?:#([^)\s]+))?\)/g)]
      .filter(([, path, anchor]) => {
        const target = path === '' ? page : normalize(join(dirname(page), path!))
        return isBroken(target, anchor)
      })
      .map(([link]) => `${page}: ${link}`),
  )
  t.same(broken, [])
  t.end()
})

t.test('messages, comments and examples name pages and headings that exist', t => {
  const links = files
    .filter(path => !/\.(?:md|png|webp)$/.test(path))
    .flatMap(file => [...readFileSync(file, 'utf8').matchAll(/\b(docs\/[\w-]+\.md)(?:#([\w-]+))?/g)].map(match => ({ file, match })))
  t.ok(links.some(({ file, match }) => file.startsWith('src/') && match[2] !== undefined))
  t.same(
    links.filter(({ match }) => isBroken(match[1]!, match[2])).map(({ file, match }) => `${file}: ${match[0]}`),
    [],
  )
  t.end()
})

t.test('the program, the UI and the deploy files spell out each link, so that the previous test finds it', t => {
  const computedOrBare = /\bdocs\/[\w-]*(?:\.md#?[\w-]*)?(?:\$\{|\{\{)|(?<![\w/-])[a-z][\w-]*\.md\b/g
  const found = files
    .filter(path => /^(?:src|deploy)\//.test(path) && !path.endsWith('.md'))
    .flatMap(file => (readFileSync(file, 'utf8').match(computedOrBare) ?? []).map(link => `${file}: ${link}`))
  t.same(found, [])
  t.end()
})

t.test('every page of docs/ is in its index', t => {
  const index = readFileSync('docs/README.md', 'utf8')
  t.same(
    readdirSync('docs').filter(name => name.endsWith('.md') && name !== 'README.md' && !index.includes(`(${name})`)),
    [],
  )
  t.end()
})

/** Returns the lines that mean something else at the prompt of zsh than in a bash script, without their quoted text. */
function unsafeToPaste(commands: string): string[] {
  const historyOrModifier = /(?<!\$)![^\s=(]|\$\w+(?::[a-zA-Z]|\[)/
  const commentOrPattern = /(?:^|\s)(?:#|=\S)|(?<!\$)[?*]|\[\S/
  // A pattern with a file extension, such as isthmus-*.tgz, is meant to match files.
  const filePattern = /\*\.(?:service|tgz)\b/g
  return commands
    .replaceAll(/<<'(\w+)'(.*)\n[^]*?^ *\1$/gm, '$2')
    .replaceAll(/\\.|'[^']*'|"(?:\\.|[^"\\])*"/g, quoted => (quoted.startsWith('"') && historyOrModifier.test(quoted) ? quoted : "''"))
    .split('\n')
    .filter(line => historyOrModifier.test(line) || commentOrPattern.test(line.replaceAll(filePattern, '')))
}

t.test('commands can be pasted into an interactive zsh', t => {
  const unsafe = ['a # b', '# a', 'curl a?b', 'a *@east', 'a .b[0]', 'echo "a!b"', 'a "$IMAGE:latest"', 'a =b']
  t.same(unsafeToPaste(unsafe.join('\n')), unsafe, 'the check finds each kind of mistake')
  const found = pages.flatMap(page => {
    const text = readFileSync(page, 'utf8')
    const lines = [...text.matchAll(/```sh\n([^]*?)```/g)].flatMap(match => unsafeToPaste(match[1]!))
    // In zsh, `jobs -p` also prints job numbers and commands, whose numbers `kill` reads as process ids.
    return [...lines, ...(text.match(/\$\(jobs -p\)/g) ?? [])].map(line => `${page}: ${line}`)
  })
  t.same(found, [], 'no page has such a mistake')
  t.same(Object.values(examples).flat().flatMap(unsafeToPaste), [], 'no example in the help has one')
  t.end()
})

t.test("the README's first commands are those that the first tutorial runs", t => {
  const commands = (page: string) => readFileSync(page, 'utf8').match(/^isthmus (?:up|invite|share .*--app|import) .*/gm)
  t.equal(commands('README.md')?.length, 5, 'five commands share a service')
  t.same(
    commands('README.md'),
    commands('docs/first-share.md')!.filter(line => !/ (?:db|webhook)\b/.test(line)),
  )
  t.end()
})

t.test('the program, the chart and the manual state the version of the package', t => {
  const { version } = JSON.parse(readFileSync('package.json', 'utf8')) as { version: string }
  const places = {
    'package-lock.json': /(?<="name": "isthmus",\s+"version": ")[^"]+/g,
    'src/lib/version.ts': /(?<=const version = ')[^']+/g,
    'deploy/helm/isthmus/Chart.yaml': /(?<=^(?:version|appVersion): ).+/gm,
    'CHANGELOG.md': /(?<=^## )\d\S+/m,
    'README.md': /(?<=isthmus-)\S+(?=\.tgz)|(?<=current version, )[^,]+/g,
    'docs/install.md': /(?<=isthmus[-_])\S+(?=\.tgz|-1[._]|-linux)/g,
    'docs/upgrade.md': /(?<=^isthmus v)\d.+/gm,
  }
  for (const [path, pattern] of Object.entries(places)) t.same([...new Set(readFileSync(path, 'utf8').match(pattern))], [version], path)
  t.end()
})
