// The grouped help, its examples, and shell completion.
import { execFileSync } from 'node:child_process'
import { Command } from 'commander'
import t from 'tap'
import { commands } from '../../src/cli/commands.ts'
import { processContext } from '../../src/cli/context.ts'
import { examples } from '../../src/cli/help.ts'
import { needsProgram } from '../support/needs.ts'
import { cliPath } from '../support/processes.ts'

const isthmus = (...args: string[]) => execFileSync(process.execPath, [cliPath, ...args], { encoding: 'utf8' })

t.test('commands are listed by task, and their examples have valid flags', async t => {
  t.match(isthmus('--help'), /with a partner:\n {2}up .*\n {2}share .*Run a cluster.*\n {2}dev .*Other:.*\n {2}help /s)
  t.match(
    isthmus('share', '--help'),
    /Options:\n {2}--app .*Connection to the agent:\n {2}--http-addr .*Examples:\n {2}isthmus share api --app/s,
  )
  const [program, context] = [new Command().exitOverride(), processContext()]
  for (const group of commands) (await group.load())(program, context)
  for (const [words, lines] of Object.entries(examples)) {
    const command = words.split(' ').reduce((at, word) => at.commands.find(each => each.name() === word)!, program)
    command.saveStateBeforeParse()
    for (const line of lines) {
      t.strictSame(command.parseOptions(line.split(' ')).unknown, [], `${words} ${line}`)
      command.restoreStateBeforeParse()
    }
  }
})

t.test('the help begins with where to start, and that of a command does not', async t => {
  t.match(isthmus('--help'), /^Try .* isthmus dev\n.* isthmus load api@west\n.* isthmus up --help\n\nUsage: /)
  t.match(isthmus('load', '--help'), /^Usage: /)
})

t.test('bash completes commands and flags', async t => {
  const script = isthmus('completion', 'bash')
  const complete = (words: string) => {
    const input = `${script}\nCOMP_WORDS=(isthmus ${words}); COMP_CWORD=${words.split(' ').length}; _isthmus; echo -n "\${COMPREPLY[*]}"`
    return execFileSync('bash', { input, encoding: 'utf8' })
  }
  t.strictSame(['unsh', 'peering li', 'share api --wi', 'run -- curl --a'].map(complete), ['unshare', 'list limit', '--with', ''])
})

t.test('zsh completes commands and flags at its prompt', { skip: needsProgram('zsh') }, async t => {
  const home = t.testdir({ '.zshrc': `${isthmus('completion', 'zsh')}\nisthmus() { echo "$*" >> ~/ran }` })
  const typed = ['unsh', 'peering lim', 'share api --wi'].map(words => `zpty -w shell $'isthmus ${words}\\t'`)
  const script = ['zmodload zsh/zpty', 'zpty shell zsh -d -i', ...typed, 'zpty -w shell exit', 'zpty -r shell >/dev/null', 'cat ~/ran']
  const env = { PATH: process.env['PATH'], HOME: home, TERM: 'xterm' }
  t.equal(
    execFileSync('zsh', ['-fc', script.join('\n')], { env, encoding: 'utf8', timeout: 60_000 }),
    'unshare\npeering limit\nshare api --with\n',
  )
})
