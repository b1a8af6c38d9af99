// Consul's spelling of flags, as a table.
import { Command } from 'commander'
import t from 'tap'
import { normaliseArguments } from '../../src/cli/arguments.ts'
import { commands } from '../../src/cli/commands.ts'
import { processContext } from '../../src/cli/context.ts'
import { isthmus } from './harness.ts'

const program = new Command('isthmus')
program.command('config').command('write').option('--cas').option('--modify-index <n>').option('--http-addr <address>')
program.command('put').option('--cas').argument('[key]').argument('[value]')
program.command('load').option('-c, --connections <n>').option('-d, --body <text>').option('-X, --request <method>').argument('[target]')
program.command('lock').option('--n <n>').option('--shell').option('--no-shell').argument('[prefix]').argument('[child...]')

void t.test("flags in Consul's spelling become commander's", async t => {
  const cases: [string[], string[]][] = [
    [['-http-addr=x:1'], ['--http-addr=x:1']],
    [
      ['config', 'write', '-http-addr', 'x:1', 'f.json'],
      ['config', 'write', '--http-addr=x:1', 'f.json'],
    ],
    [
      ['config', 'write', '--http-addr', 'x:1', '-'],
      ['config', 'write', '--http-addr=x:1', '-'],
    ],
    [
      ['config', 'write', '-cas', '-modify-index=7', '-'],
      ['config', 'write', '--cas', '--modify-index=7', '-'],
    ],
    [
      ['config', 'write', '-cas=true', '-'],
      ['config', 'write', '--cas', '-'],
    ],
    [
      ['config', 'write', '-cas=FALSE', '-'],
      ['config', 'write', '-'],
    ],
    [
      ['lock', '-no-shell', 'prefix', 'ls'],
      ['lock', '--no-shell', '--', 'prefix', 'ls'],
    ],
    [
      ['config', 'write', '-cas=maybe'],
      ['config', 'write', '--cas=maybe'],
    ],
    [
      ['config', 'write', '-modify-index', '-1'],
      ['config', 'write', '--modify-index=-1'],
    ],
    [
      ['config', 'write', '-nope', 'x'],
      ['config', 'write', '--nope', 'x'],
    ],
    [['-h'], ['-h']],
    [
      ['config', 'write', 'a', '--', '-value', '-x'],
      ['config', 'write', '--', 'a', '-value', '-x'],
    ],
    [
      ['put', 'key', '-value', '-cas'],
      ['put', '--cas', '--', 'key', '-value'],
    ],
    [
      ['put', 'key', '-5'],
      ['put', '--', 'key', '-5'],
    ],
    [
      ['load', 'api', '-c', '8', '-c8', '-c=8', '-connections', '8', '-XPUT', '-d', '-x', '-d{"a":1}'],
      ['load', ...Array<string>(4).fill('--connections=8'), '--request=PUT', '--body=-x', '--body={"a":1}', 'api'],
    ],
    [
      ['load', 'api', '-duraton'],
      ['load', '--duraton', 'api'],
    ],
    [
      ['config', 'write', 'write', '-', 'x'],
      ['config', 'write', 'write', '-', 'x'],
    ],
    [
      ['lock', '-n', '2', '-shell=false', 'p', 'sh', '-n', '-c', 'x', '--', '-shell'],
      ['lock', '--n=2', '--no-shell', '--', 'p', 'sh', '-n', '-c', 'x', '--', '-shell'],
    ],
    [
      ['lock', '-n=2', 'p'],
      ['lock', '--n=2', 'p'],
    ],
    [['-http-addr=a=b\nc'], ['--http-addr=a=b\nc']],
  ]
  for (const [given, expected] of cases) t.same(normaliseArguments(given, program), expected, given.join(' '))
})

void t.test('a mistyped flag is not taken for one more name', async t => {
  for (const command of ['share api --with web@acme', 'unshare api', 'import api@acme', 'unimport api@acme', 'config write a.hcl'])
    for (const flag of ['--dryrun', '-expires=1h', '--dry_run', '-n', '—dry-run', '--dryrun -- db']) {
      const line = `${command} --http-addr 127.0.0.1:1 ${flag}`
      t.match(await isthmus(line.split(' ')), { code: 1, stderr: /unknown option/ }, line)
    }
})

void t.test('every command names an unknown flag that follows its arguments', async t => {
  const [all, context] = [new Command(), processContext()]
  for (const { load } of commands) (await load())(all, context)
  const linesOf = (command: Command, words: string[]): string[][] => {
    if (command.commands.length > 0) return command.commands.flatMap(each => linesOf(each, [...words, each.name()]))
    const names = command.registeredArguments.map(each => each.name())
    if (names.some(name => ['child', 'program', 'envoy-flags'].includes(name))) return []
    const mandatory = command.options.filter(each => each.mandatory).map(each => `${each.long}=1`)
    return [[...words, ...mandatory, ...names]]
  }
  for (const line of [...linesOf(all, []), ['tap', 'web'], ['why', 'web', 'http://api.virtual.consul/']])
    t.match(await isthmus([...line, '--nonsense']), { code: 1, stderr: /unknown option '--nonsense'/ }, line.join(' '))
  t.match(await isthmus(['load', 'api@west', '--durtion', '3s']), { stderr: /Did you mean --duration/ }, 'a similar flag is suggested')
  t.match(await isthmus(['status', 'acme', '-h']), { code: 0, stdout: /^Usage: isthmus status/ }, 'help is no unknown flag')
})

void t.test('each command is found in the file that the table names', async t => {
  // Each call adds listeners to the standard streams.
  const context = processContext()
  for (const { names, load } of commands) {
    const own = new Command()
    const register = await load()
    register(own, context)
    t.same(
      own.commands.map(each => each.name()),
      names,
    )
  }
})
