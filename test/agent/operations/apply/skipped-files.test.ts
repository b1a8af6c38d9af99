// Which entries of an applied directory get a warning, although they are not read.
import { symlinkSync } from 'node:fs'
import { basename } from 'node:path'
import t from 'tap'
import { readListing } from '../../../../src/agent/operations/apply/read-files.ts'

const items = 'imports:\n  - service: db@acme\n'
const skippedIn = async (path: string) => (await readListing(path)).skipped.map(each => basename(each))

void t.test('an entry that seems meant is named', async t => {
  const meant = {
    'a.yaml.txt': '',
    'b.YAML': '',
    'c.yaml.bak': '',
    'd.ymal': items,
    'e.json': '{"apps": []}',
    'f.txt': Buffer.from(`\uFEFF${items}`, 'utf16le'),
    partners: { europe: { 'g.yaml': '' } },
  }
  t.same(await skippedIn(t.testdir({ 'a.yaml': items, ...meant })), Object.keys(meant))
})

void t.test('other entries are not named', async t => {
  const directory = t.testdir({
    'a.yaml': items,
    'a.yaml~': items,
    'a.yaml.dpkg-old': items,
    '.b.yaml': items,
    '.archive': { 'c.yaml': items },
    'README.md': items,
    'acme.invite': 'text',
    certificates: { 'ca.pem': '' },
    available: { 'd.yaml': items },
  })
  symlinkSync('available/d.yaml', `${directory}/d.yaml`)
  t.same(await skippedIn(directory), [])
})

void t.test('a directory with only a misnamed file is an error that has the warning too', async t => {
  t.match(await readListing(t.testdir({ 'a.YAML': items })), { error: /has no \*\.yaml/, skipped: [/a\.YAML$/] })
})

void t.test('the neighbours of a single file are not named', async t => {
  t.same(await skippedIn(`${t.testdir({ 'a.yaml': items, 'b.YAML': items })}/a.yaml`), [])
})
