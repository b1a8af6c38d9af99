// Advice reaches the CLI with the words of its command, so that the printed command is for the same agent.
import { join } from 'node:path'
import t from 'tap'
import { readCommandsHeader } from '../../src/lib/text/commands-header.ts'
import { deniedIfExpired } from '../../src/mesh/sharing/shares.ts'
import { type ShareResult, sharesPath } from '../../src/wire/sharing/shares.ts'
import type { Status } from '../../src/wire/views/status.ts'
import { agentWithHttp } from '../support/scenes/agent-parts.ts'
import { isthmus } from './harness.ts'

const agent = await agentWithHttp()
t.teardown(() => agent.close())
const run = (line: string) => isthmus([...line.split(' '), '--http-addr', agent.url])

await t.test('an access report has the words of its commands, and the CLI appends its flags', async t => {
  await run('share api --with web@east,shop@east,job@east')
  const { Access, Changes } = JSON.parse((await run('unshare api --with web@east --format json')).stdout) as ShareResult
  t.match(Changes, [{ Action: 'remove', Kind: 'service-intentions', Service: 'api', Caller: 'web', Peer: 'east' }], 'the change has fields')
  const open = Access!.Open.find(each => each.Command?.includes('shop@east'))
  t.strictSame(open?.Command, ['isthmus', 'unshare', 'api', '--with', 'shop@east'], 'the advice has words')
  t.equal(open?.Advice, 'To end it: isthmus unshare api --with shop@east', 'its text stays on the wire')
  t.match((await run('unshare api --with job@east')).stderr, `${open!.Advice} --http-addr ${agent.url}\n`, 'the flags follow the command')
})

await t.test('a refused renewal advises a command for the same agent, or for an app the flag to add', async t => {
  await run('share wiki --with web@east --for 1h')
  await agent.parts.configEntries.items.revoke(entries => {
    const entry = entries.intentions('wiki')!
    return [{ ...entry, sources: entry.sources.map(each => deniedIfExpired(each, Date.now() + 7_200_000)) }]
  })
  const renewal = `isthmus share wiki --with web@east --for 30d --http-addr ${agent.url}\n`
  t.match((await run('share wiki --with web@east')).stderr, renewal, 'the flags follow the command')
  t.match(
    (await run('share wiki --app 127.0.0.1:9 --source-address 127.0.0.2 --with web@east')).stderr,
    /: repeat this command with --for 30d\n$/,
    '--app is kept',
  )
})

await t.test('a restore adds the partition to the commands for it', async t => {
  const backup = join(agent.dir, 'backup.snap')
  await run('partition create --name shop')
  await run('share api --with web@east --partition shop')
  await run('share db --with web@east --partition shop')
  await run(`snapshot save ${backup}`)
  await run('config delete --kind service-intentions --name api --partition shop')
  await run('unshare db --with web@east --partition shop')
  const { stdout } = await run(`snapshot restore ${backup}`)
  t.match(stdout, /^Partition shop: Open again: web@east .* api --with web@east --partition shop --http-addr \S+$/m)
  t.match(stdout, /^Stays closed: db for web@east\. .* unshare db --with web@east --lift --partition shop --http-addr \S+$/m)
})

await t.test('a warning and a problem have the words of their commands', async t => {
  const { stdout, stderr } = await run('share docs --with web@north --format json')
  const gateway = ['isthmus', 'gateway', '--address', 'HOST:PORT']
  t.strictSame((JSON.parse(stdout) as ShareResult).Commands, [gateway], 'the response lists the commands of its warnings')
  t.match(stderr, `${gateway.join(' ')} --http-addr ${agent.url}\n`, 'the flags follow the command of the warning')
  const { Problems, Partners } = JSON.parse((await run('status --format json')).stdout) as Status
  const problem = [...Problems, ...Partners.flatMap(each => each.Problems)].find(each => each.Peer === 'north' && each.Commands)
  t.strictSame(problem?.Commands, [['isthmus', 'unshare', '--peer', 'north']], 'the problem lists its commands')
  t.match(problem?.Advice, `isthmus unshare --peer north --http-addr ${agent.url}`, 'the flags follow the command of the problem')
})

await t.test('an error has the words of its commands', async t => {
  const { headers } = await fetch(`${agent.url}${sharesPath}`, { method: 'PUT', body: JSON.stringify({ Resume: ['north'] }) })
  t.strictSame(readCommandsHeader(Object.fromEntries(headers)), [['isthmus', 'share']], 'the header has them')
  t.match((await run('guest create acme')).stderr, `--caller NAME=@FILE --http-addr ${agent.url}\n`, 'the flags follow the command')
})

await t.test('the report of why lists its advised commands as arrays of arguments', async t => {
  const report = await (await fetch(`${agent.url}/v1/isthmus/why?source=web&destination=api`)).json()
  t.has(report, { Commands: [['isthmus', 'sidecar', '--for', 'web']] })
})
