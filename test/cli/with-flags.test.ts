// The CLI adds its connection flags to the commands that advice lists.
import { execFileSync } from 'node:child_process'
import { readFileSync } from 'node:fs'
import t from 'tap'
import { withFlags } from '../../src/cli/with-flags.ts'
import { advised, commandsIn, isthmus, plainText } from '../../src/lib/text/advice.ts'
import { shellWord, shellWords } from '../../src/lib/text/shell-word.ts'

const flags = ' --http-addr agent:1'
const agent = { sameAgent: flags }

await t.test('a command has its words, and quotes them in the text', async t => {
  const advice = advised`To end it: ${isthmus`unshare ${'my app'} --with ${'*'}@east ${['--dry-run']} ${[]}`}.`
  t.strictSame(commandsIn(advice), [['isthmus', 'unshare', 'my app', '--with', '*@east', '--dry-run']], 'the words')
  t.equal(plainText(advice), "To end it: isthmus unshare 'my app' --with '*@east' --dry-run.", 'the text')
})

await t.test('stored flags are split into the words that they were made of', async t => {
  const words = ['--path', "/it's a", '', '*']
  t.strictSame(shellWords(words.map(shellWord).join(' ')), words)
})

await t.test('flags follow each listed command, and no other', async t => {
  const advice = advised`See "${isthmus`share api`}", or run ${isthmus`share api --for 1h`}. There: isthmus share api.v2`
  t.equal(
    withFlags(advice, agent),
    `See "isthmus share api${flags}", or run isthmus share api --for 1h${flags}. There: isthmus share api.v2`,
  )
})

await t.test('a command keeps its own partition', async t => {
  t.equal(
    withFlags(isthmus`gateway --partition shop`, { ...agent, sameAgent: `${flags} --partition bank` }),
    `isthmus gateway --partition shop${flags}`,
  )
})

/** The commands that are advised for the same agent. Others, such as `check`, are advised for other clusters and hosts. */
const commands = [
  'sidecar|gateway|share|unshare|remove-app|import|unimport|evict|force-leave|members|audit|invite(?= [a-z\\d])|accept',
  'peering (?:read|establish|offboard|update|forget-copy|generate-token(?= --name))',
  '(?:guest|config|snapshot|join-token|connect ca|acl token|operator autopilot|operator key) [a-z-]+',
  'intention create|acl (?:mode|report|set-agent-token)|(?<=See why: isthmus )why',
]
const sameAgentCommand = new RegExp(String.raw`\bisthmus (?:${commands.join('|')})\b`)

/** The commands in these files are in logs, or in texts that the CLI prints without flags. No code searches for them. */
const printedAsIs = `
  agent/identity/acl/access-control.ts agent/identity/acl/agent-token-check.ts agent/identity/acl/denials.ts agent/operations/apply/draft.ts agent/state/backup/backup.ts
  agent/identity/ca/root-keeper.ts agent/state/catalog/entries/bootstrap-entries.ts agent/state/catalog/history-writes.ts agent/client/link/joining.ts
  agent/config agent/wiring/listeners agent/mesh/members agent/operations/notify/message.ts agent/state/store agent/mesh/peering/warnings.ts agent/apis/http/parameters.ts
  agent/apis/http/endpoints/agent/agent.ts agent/apis/http/endpoints/connect/intentions.ts api-client/default-agent.ts mesh/catalog/registration.ts
  mesh/explain/entry-with-source.ts wire/sharing/invitation.ts wire/cluster/join-token.ts`
const advising = [
  ...['agent', 'api-client', 'cli/commands/diagnostics/check', 'kubernetes/adoption', 'lib', 'mesh', 'wire'].map(path => `src/${path}`),
  ...printedAsIs.match(/\S+/g)!.map(path => `:!src/${path}`),
]

const sourcesIn = (...paths: string[]) => execFileSync('git', ['ls-files', ...paths], { encoding: 'utf8' }).match(/.*\.ts$/gm)!

/** The lines in which a command words a step itself. `up` and `down` have no connection flags, and usage lines are no steps. */
const commandLines = sourcesIn('src/cli/commands', ':!src/cli/commands/up')
  .flatMap(file => readFileSync(file, 'utf8').split('\n'))
  .filter(line => !line.includes('Write it as'))
const changes = String.raw`isthmus (?:(?:(?:un)?(?:share|import)|invite|accept|evict|remove-app|drain) |replace-keys|[\w -]+ (?:create|write|delete|update|configure|restore|revoke|export|offboard|generate-token)\b)`

await t.test('a step that changes a cluster has the connection flags', async t => {
  const steps = commandLines.filter(line => line.search(new RegExp(`(?<!Next, at \\S+): ${changes}`)) >= 0)
  t.ok(steps.length > 0, 'such steps are found')
  t.strictSame(
    steps.filter(line => !line.includes('sameAgent')),
    [],
    'none would change the default agent instead',
  )
})

await t.test('a step that changes a cluster has a case in an end-to-end test', async t => {
  const cases = ['diagnostics/command-advice', 'up-dns'].map(name => readFileSync(`test/e2e/${name}.test.ts`, 'utf8')).join()
  const leadIn = new RegExp(String.raw`(\w+ \w+)(?: \$\{\w+\})?: (?:${changes}|\$\{(?:command|change|share))`, 'g')
  const leadIns = commandLines
    .filter(line => line.includes('sameAgent}'))
    .flatMap(line => Array.from(line.matchAll(leadIn), found => found[1]!))
  const missing = new Set(leadIns.filter(words => !cases.includes(`${words}/`)))
  t.strictSame([...missing], [], 'the pattern of a case ends with the words before each step')
})

await t.test('advice writes its commands with the tag isthmus, so that the CLI needs no search for them', async t => {
  const missed = sourcesIn(...advising).flatMap(file =>
    readFileSync(file, 'utf8')
      .split('\n')
      .filter(line => !/^\s*(?:\/[/*]|\*)/.test(line))
      // An interpolation can be any name or subcommand.
      .filter(line => ['share', 'read'].some(word => line.replaceAll('${', `${word} `).search(sameAgentCommand) >= 0))
      .map(line => `${file}: ${line.trim()}`),
  )
  t.strictSame(missed, [], 'no command is plain text')
})
