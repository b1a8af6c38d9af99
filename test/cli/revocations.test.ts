// What the commands print about revocations, and that the steps which they advise work.
import { writeFileSync } from 'node:fs'
import { join } from 'node:path'
import t, { type Test } from 'tap'
import { agentWithHttp } from '../support/scenes/agent-parts.ts'
import { isthmus } from './harness.ts'

async function scene(t: Test) {
  const agent = await agentWithHttp({ grpc: false })
  t.teardown(() => agent.close())
  const exactly = async (line: string) => {
    const { code, stdout, stderr } = await isthmus(line.replaceAll("'", '').split(' '))
    return `${stdout}${stderr}exit ${code}`
  }
  const run = (line: string) => exactly(`${line} --http-addr ${agent.url}`)
  return {
    run,
    write: (entry: object) => {
      writeFileSync(join(agent.dir, 'entry.json'), JSON.stringify(entry))
      return run(`config write ${join(agent.dir, 'entry.json')}`)
    },
    /** Runs the first command after `start`. */
    follow: (text: string, start: string) => run(/isthmus (.*?)(?: --http-addr|;|\n)/.exec(text.slice(text.indexOf(start)))![1]!),
  }
}

t.test('share and import list their revocations, with who and when', async t => {
  const { run, follow } = await scene(t)
  await run('share api --with *@east')
  await run('unshare api --with web@east')
  await run('import db@west --for web')
  await run('unimport db@west')
  const [shares, imports] = [await run('share'), await run('import')]
  t.match(shares, /^api +web@east +revoked/m, 'the wildcard is shown not to apply')
  t.match(shares, /^api for web@east +\S+ +20\d\d-\S+ +isthmus unshare api --with web@east --lift/m)
  t.match(imports, /^the import of db@west for web +\S+ +20\d\d-\S+ +isthmus import db@west --for web/m)
  t.match(await follow(shares, 'To lift'), /- revocation\/api: api for web@east\nNow allowed: web@east may call api[^\n]*\nexit 0/)
  t.notMatch(await run('share'), /revoked/i)
})

t.test('a revoked import that a write grants', async t => {
  const { run, write, follow } = await scene(t)
  await run('import db@west --for web')
  await run('unimport db@west')
  const written = await write({ Kind: 'imported-services', Name: 'west', Services: [{ Name: 'db', Callers: ['web'] }] })
  t.match(await follow(written, 'stays closed'), '- revocation/db: the import of db@west for web')
})

t.test('a denial of a saved copy', async t => {
  const { run, write, follow } = await scene(t)
  const Sources = [{ Name: 'web', Peer: 'east', Action: 'deny', Description: 'revoked by isthmus' }]
  for (const Name of ['api', '*']) await write({ Kind: 'service-intentions', Name, Sources })
  t.match(await follow(await run('unshare api --with web@east --lift'), 'still has a denial'), /exit 0$/)
  t.equal(await run('config list --kind service-intentions'), 'exit 0', 'both denials are gone')
})

t.test('a local caller that no intention names', async t => {
  const { run, follow } = await scene(t)
  t.match(await run('unshare --with default/web'), /\+ revocation\/\*: any service for web[^]*exit 0$/)
  await follow(await run('unshare api --with default/web --lift'), 'no intention allows')
  t.match([await run('intention check web api'), await run('intention check web db')], [/^Allowed/, /^Denied/])
})

t.test('an intention for a revoked local caller', async t => {
  const { run, follow } = await scene(t)
  await run('unshare api --with default/web')
  await follow(await run('intention create web api'), 'stays closed')
  t.match(await run('intention check web api'), /^Allowed/)
})

t.test('a local caller behind a route', async t => {
  const { run, write, follow } = await scene(t)
  await write({ Kind: 'service-resolver', Name: 'api', Redirect: { Service: 'next' } })
  const text = await run('unshare api --with default/web')
  t.match(text, /exit 1$/, 'the revocation is incomplete')
  await follow(text, 'where a route sends')
  t.match(await run('intention check web next'), /^Denied/)
})

t.test('a local caller that can call a peer', async t => {
  const { run, follow } = await scene(t)
  await run('import db@west --for web')
  t.match(
    await follow(await run('unshare --with default/web'), 'can still call db@west'),
    /- imported-services\/west: web may call db@west/,
  )
})
