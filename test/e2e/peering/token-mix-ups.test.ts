// What `peering establish` and `accept` say to a token whose cluster is not that of the name.
import t, { type Test } from 'tap'
import { silentLogger, startAgent } from '../../../src/index.ts'
import type { Status } from '../../../src/wire/views/status.ts'
import { against } from '../../cli/harness.ts'
import { until } from '../../support/until.ts'

async function cluster(t: Test, datacenter: string) {
  const flags = { datacenter, node_name: datacenter, ports: { http: 0, dns: -1, grpc: -1, grpc_tls: 0 } }
  const agent = await startAgent({ dev: true, env: {}, flags }, { logger: silentLogger() })
  t.teardown(() => agent.close())
  const run = (line: string, stdin = '') => against(agent.httpUrl)(line.split(' '), stdin)
  const must = async (line: string, stdin = '') => {
    const { code, stdout, stderr } = await run(line, stdin)
    if (code !== 0) throw new Error(`${datacenter}: isthmus ${line}: ${stdout}${stderr}`)
    return stdout
  }
  const partners = async () => (JSON.parse(await must('status --format json')) as Status).Partners
  const trusts = (name: string) =>
    until(`${datacenter} trusts ${name}`, async () => (await partners()).some(each => each.Name === name && each.IsTrusted))
  return { url: agent.httpUrl, run, must, partners, trusts }
}

const commands = {
  establish: {
    issue: 'peering generate-token --name east',
    redeem: (name: string) => `peering establish --name ${name} --peering-token -`,
  },
  accept: { issue: 'invite east --renew', redeem: (name: string) => `accept - --name ${name} --renew` },
}

for (const [command, { issue, redeem }] of Object.entries(commands))
  await t.test(command, async t => {
    const [east, west, north, stranger] = await Promise.all([
      cluster(t, 'east'),
      cluster(t, 'west'),
      cluster(t, 'north'),
      cluster(t, 'stranger'),
    ])
    await east.must(redeem('west'), await west.must(issue))
    await east.must(redeem('north'), await north.must(issue))
    await Promise.all([east.trusts('west'), east.trusts('north')])
    await east.must('share api --with web@west')
    await east.must('import db@west --for billing')

    const token = await north.must(issue)
    t.match(await east.run(redeem('west'), token), { code: 1, stderr: /from your peer north.*still unused/ }, 'a swap is refused')
    t.match(await east.run(redeem('north'), token), { code: 0, stderr: /^(?!.*Warning)/s }, 'the token renews its own name')

    const takeover = await east.run(redeem('west'), await stranger.must(issue))
    const access = /:\n {2}web@west may call api \(all\)\n {2}billing may call db@west\n/
    t.match(takeover, { code: 0, stderr: access }, 'a takeover lists the access of the name')
    const confirmation = /isthmus (peering update [^;]*)/.exec(takeover.stderr)?.[1]
    t.equal(confirmation !== undefined, command === 'establish', 'it is held, unless --renew has confirmed it')
    if (confirmation) await east.must(confirmation)
    await t.resolves(east.trusts('west'), 'the advised command confirms the takeover')

    const forOrient = await north.must(issue.replace('east', 'orient'))
    await north.must('peering update --name orient --calls-itself east')
    const second = await east.run(`${redeem('polar')} --invited-as orient`, forOrient)
    t.match(second, { code: 0, stderr: /your peer north already, so polar carries no calls yet/ }, 'a second name warns')
    await east.must(/isthmus (peering delete .*)/.exec(second.stderr)![1]!)
    await t.resolves(east.trusts('polar'), 'the advised command makes the second name work')
  })

await t.test('mixed-up renewals are repaired without a loss', async t => {
  const [vendor, acme, globex] = await Promise.all([cluster(t, 'vendor'), cluster(t, 'acme'), cluster(t, 'globex')])
  const partners = { acme, globex }
  const accept = 'accept - --name vendor --renew'
  const areTrusted = () => Promise.all([vendor.trusts('acme'), vendor.trusts('globex')])
  const held = async () => (await vendor.partners()).flatMap(each => each.Problems).filter(each => each.Kind === 'peer-held')
  for (const [name, partner] of Object.entries(partners)) await partner.must(accept, await vendor.must(`invite ${name}`))
  await areTrusted()
  await vendor.must('share api --with web@acme')

  const [forAcme, forGlobex] = [await vendor.must('invite acme --renew'), await vendor.must('invite globex --renew')]
  await Promise.all([acme.run(`${accept} --invited-as globex`, forGlobex), globex.run(`${accept} --invited-as acme`, forAcme)])
  await until('both names are held', async () => (await held()).length === 2)
  for (const words of (await held()).map(each => each.Commands!.find(command => command.includes('--renew'))!))
    await partners[words[2] as keyof typeof partners].must(accept, await vendor.must(words.slice(1).join(' ')))
  await until('no partner has a problem of trust or name', async () =>
    (await vendor.partners()).every(each =>
      each.Problems.every(({ Kind }) => !['peer-held', 'peer-misnamed', 'trust-refused'].includes(Kind)),
    ),
  )
  await t.resolves(areTrusted(), 'the advised invitations reconnect both')
  t.match(await vendor.must('share'), /api +web@acme +all/, 'the share stays')
})

await t.test("a command for the partner's operator does not get the flags of this agent", async t => {
  const [vendor, acme] = await Promise.all([cluster(t, 'vendor'), cluster(t, 'acme')])
  await acme.must('accept - --name vendor', await vendor.must('invite acme'))
  await vendor.trusts('acme')
  await vendor.must('invite acme --new-keys')
  const { stdout } = await vendor.run(`status --http-addr ${vendor.url}`)
  t.match(stdout, 'and then "isthmus accept FILE --renew".')
})
