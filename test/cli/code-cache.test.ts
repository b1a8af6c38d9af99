// The code cache of the program: when it is written, where, and which caches are never loaded.
import { execFile } from 'node:child_process'
import {
  chmodSync,
  chownSync,
  cpSync,
  existsSync,
  mkdirSync,
  readdirSync,
  readFileSync,
  renameSync,
  statSync,
  symlinkSync,
  truncateSync,
  writeFileSync,
} from 'node:fs'
import { dirname, join } from 'node:path'
import { promisify } from 'node:util'
import { crc32 } from 'node:zlib'
import t from 'tap'
import { cliPath } from '../support/processes.ts'
import { temporaryDirectory } from '../support/temporary-directory.ts'
import { until } from '../support/until.ts'

const user = process.getuid!()
const nobody = 65_534
const asOthers = { skip: user === 0 ? false : 'only root can act as other users' }

interface Run {
  args?: string[]
  env?: Record<string, string>
  uid?: number
  node?: string
}

/** The real launcher, with a bundle that prints a word. It has no HOME, and its own /tmp. */
function install() {
  const root = temporaryDirectory('cache-test')
  const [program, temporary] = [join(root, 'program'), join(root, 'tmp')]
  for (const folder of [program, temporary]) mkdirSync(folder)
  for (const folder of [root, program]) chmodSync(folder, 0o755)
  chmodSync(temporary, 0o1777)
  for (const name of ['isthmus.js', 'package.json']) cpSync(join(dirname(cliPath), name), join(root, name))
  const bundle = join(program, 'commands.cjs')
  const write = (word: string) =>
    writeFileSync(
      bundle,
      `(typeof module === 'object' ? module : {}).exports = (function () { console.log('${word}'); process.exitCode = Number(process.env.CODE ?? 0); setTimeout(() => {}, Number(process.env.WAIT ?? 0)) })`,
    )
  const start = ({ args = ['acl'], env, uid, node = process.execPath }: Run = {}) =>
    promisify(execFile)(node, [join(root, 'isthmus.js'), ...args], { cwd: root, uid, gid: uid, env: { TMPDIR: temporary, ...env } })
  const run = async (how?: Run) => (await start(how)).stdout.trim()
  const beside = join(program, 'cache')
  const ofUser = (uid: number) => join(temporary, `isthmus-code-cache-${uid}`)
  /** Leaves a valid cache that prints "cached" for a bundle that prints "source", so that the output tells which one ran. Returns its path. */
  async function plant(folder = beside, how?: Run): Promise<string> {
    write('cached')
    await run(how)
    write('source')
    const path = join(folder, namesIn(folder)[0]!)
    const bytes = readFileSync(path)
    bytes.writeUInt32BE(crc32(bytes.subarray(0, -4), crc32(readFileSync(bundle))), bytes.length - 4)
    writeFileSync(path, bytes)
    return path
  }
  write('source')
  return { root, program, beside, ofUser, write, start, run, plant }
}

function namesIn(folder: string): string[] {
  return existsSync(folder) ? readdirSync(folder) : []
}

t.test('the first run writes a cache beside the program, and later runs load it', async t => {
  const { plant, run } = install()
  const path = await plant()
  const { ino } = statSync(path)
  t.same(await run(), 'cached', 'the run loads the cache')
  t.same(statSync(path).ino, ino, 'the cache is not rewritten')
})

t.test('each command has its own cache; help and failures do not write that of the command', async t => {
  const { beside, run } = install()
  await t.rejects(run({ args: ['info'], env: { CODE: '1' } }))
  for (const args of [['acl', 'token'], ['services', '--help'], ['../x'], []]) await run({ args })
  t.same(
    namesIn(beside).map(name => name.split('-v')[0]),
    ['acl', 'help-commands'],
  )
})

t.test('a process that keeps running writes its cache before it ends', async t => {
  const { beside, start } = install()
  const running = start({ env: { WAIT: '600000' } })
  await until('a cache is written', async () => namesIn(beside).length > 0)
  running.child.kill('SIGKILL')
  await t.rejects(running)
})

t.test('the cache of another bundle of the same length is replaced', async t => {
  const { beside, write, run } = install()
  await run()
  write('edited')
  t.same(await run(), 'edited', 'the first run executes the edited bundle')
  t.same(await run(), 'edited', 'the second run does, too')
  t.same(namesIn(beside).length, 1, 'the stale cache is replaced')
})

const spoilers: Record<string, (path: string) => void> = {
  'is empty': path => truncateSync(path, 0),
  'is truncated': path => truncateSync(path, statSync(path).size - 8),
  'has a changed byte': path => writeFileSync(path, readFileSync(path, 'latin1').replace('cached', 'cachex'), 'latin1'),
  'its group may write': path => chmodSync(path, 0o664),
  'all users may write': path => chmodSync(path, 0o646),
  'lies in a folder that all users may write': path => chmodSync(dirname(path), 0o777),
  'is a link': path => link(path),
  'lies in a folder that is a link': path => link(dirname(path)),
  ...(user === 0 && {
    'belongs to another user': path => chownSync(path, nobody, nobody),
    "lies in another user's folder": path => chownSync(dirname(path), nobody, nobody),
  }),
}

function link(path: string): void {
  renameSync(path, `${path}.moved`)
  symlinkSync(`${path}.moved`, path)
}

t.test('a cache is not loaded that', async t => {
  for (const [what, spoil] of Object.entries(spoilers)) {
    const { plant, run } = install()
    spoil(await plant())
    t.equal(await run(), 'source', what)
  }
})

t.test('other flags of Node have their own cache; source maps and NODE_DISABLE_COMPILE_CACHE have none', async t => {
  const { beside, plant, run } = install()
  await plant()
  t.equal(await run({ env: { NODE_OPTIONS: '--enable-source-maps' } }), 'source')
  t.equal(await run({ env: { NODE_DISABLE_COMPILE_CACHE: '1' } }), 'source')
  t.equal(namesIn(beside).length, 1)
  t.equal(await run({ env: { NODE_OPTIONS: '--max-old-space-size=200' } }), 'source')
  t.same(await run(), 'cached', 'the original flags still load their cache')
  t.same(namesIn(beside).length, 2, 'the other flags have a second cache')
})

const otherNodes = process.env['NODE_BINS']?.split(':') ?? []

t.test('another Node has its own cache', { skip: otherNodes.length === 0 && 'NODE_BINS names no other Node' }, async t => {
  const { beside, plant, run } = install()
  await plant()
  for (const node of otherNodes) t.same([await run({ node }), await run({ node })], ['source', 'source'], node)
  t.same(await run(), 'cached', 'this Node still loads its cache')
  t.same(namesIn(beside).length, 1 + otherNodes.length, 'each Node has its own cache')
})

t.test('processes that start at once leave one cache', async t => {
  const { beside, ofUser, run } = install()
  const words = await Promise.all(Array.from({ length: 12 }, () => run()))
  t.same(new Set(words), new Set(['source']), 'every process runs the source')
  t.same(namesIn(beside).length, 1, 'one cache is left beside the program')
  t.same(namesIn(ofUser(user)), [], "the user's folder is empty")
})

t.test("if nothing can be written beside the program, the cache is in the user's folder, or nowhere", async t => {
  const { root, beside, ofUser, plant, run } = install()
  writeFileSync(beside, '')
  await plant(ofUser(user))
  t.same(await run(), 'cached', "the run loads the cache from the user's folder")
  t.same(statSync(ofUser(user)).mode & 0o777, 0o700, 'only the user can access that folder')
  t.equal(await run({ env: { TMPDIR: join(root, 'missing') } }), 'source')
  await run({ env: { CACHE_DIRECTORY: root } })
  t.equal(namesIn(join(root, `isthmus-code-cache-${user}`)).length, 1, "systemd's CACHE_DIRECTORY comes before TMPDIR")
})

t.test('installed by root and run by another user', asOthers, async t => {
  await t.test("root's cache is loaded", async t => {
    const { plant, run } = install()
    chmodSync(await plant(), 0o644)
    t.equal(await run({ uid: nobody }), 'cached')
  })
  await t.test('without one the user writes a cache, which neither root nor a third user loads', async t => {
    const { ofUser, plant, run } = install()
    await plant(ofUser(nobody), { uid: nobody })
    t.equal(await run({ uid: nobody }), 'cached')
    for (const uid of [nobody - 1, 0]) {
      cpSync(ofUser(nobody), ofUser(uid), { recursive: true })
      const [name] = namesIn(ofUser(uid)) as [string]
      for (const path of [ofUser(uid), join(ofUser(uid), name)]) {
        chownSync(path, nobody, nobody)
        chmodSync(path, 0o755)
      }
      t.equal(await run({ uid }), 'source')
    }
  })
})

t.test('with source maps, a stack of the program names the lines of src', async t => {
  const showStack = 'data:text/javascript,process.stdout.write = () => void console.error(new Error().stack)'
  const { stderr } = await promisify(execFile)(process.execPath, ['--import', showStack, cliPath, 'version'], {
    env: { NODE_OPTIONS: '--enable-source-maps' },
  })
  t.match(stderr, /src\/cli\/commands\/version\.ts:\d+/)
})
