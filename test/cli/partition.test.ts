// `isthmus partition`, and `--partition` on other commands.
import { once } from 'node:events'
import { createServer } from 'node:http'
import type { AddressInfo } from 'node:net'
import t from 'tap'
import { twoTeams } from '../support/scenes/two-teams.ts'
import { against, isthmus } from './harness.ts'

const { url, root, a, b, register } = await twoTeams(t)
const run = (token: string, line: string, stdin = '', env: Record<string, string> = {}) =>
  isthmus(line.split(' '), { env: { CONSUL_HTTP_ADDR: url, CONSUL_HTTP_TOKEN: token, ...env }, stdin })
const printed = async (...args: Parameters<typeof run>) => (await run(...args)).stdout

t.test('a partition is created, changed, and deleted only after its contents were shown', async t => {
  t.same(await run(root, 'partition create -name shop -description first'), {
    code: 0,
    stdout: 'Name:         shop\nDescription:  first\n',
    stderr: "next: create the token of the team's operator: isthmus acl token create --partition shop --policy-name partition-management\n",
  })
  t.match(await printed(root, 'acl token create --partition shop --policy-name partition-management'), /^Partition: +shop$/m)
  t.equal(await printed(root, 'partition update -name shop'), 'Name:         shop\nDescription:  first\n')
  t.match(JSON.parse(await printed(root, 'partition write -format json -', 'name = "shop" description = "second"')), {
    Name: 'shop',
    Description: 'second',
  })
  t.match(await run(root, 'partition write -', 'Name = "shop" Meta = {}'), { code: 1, stderr: 'a partition has no "Meta"' })
  t.match(await printed(root, 'partition read -meta shop'), /^Name: +shop\nDescription: +second\nCreate Index: \d+\nModify Index: \d+\n$/)
  t.same((await printed(root, 'partition list')).match(/^\S+/gm), ['default:', 'shop:', 'team-a:', 'team-b:'])
  t.same((await printed(a, 'partition list')).match(/^\S+/gm), ['team-a:'])
  await run(root, 'kv put -partition shop k v')
  t.match(await run(root, 'partition delete shop'), { code: 1, stdout: '', stderr: /not empty[^]*keys: 1[^]*delete --force shop\n$/i })
  t.equal(await printed(root, 'kv get -partition shop k'), 'v\n')
  t.same(await run(root, 'partition delete --force shop'), { code: 0, stdout: 'Partition shop deleted\n', stderr: '' })
  t.match(await run(root, 'partition read shop'), { code: 1, stderr: 'There is no partition shop' })
})

t.test('the flag wins over the environment, and that over the token', async t => {
  for (const token of [root, a, b]) await run(token, `kv put owner ${token === root ? 'cluster' : token === a ? 'a' : 'b'}`)
  const env = { CONSUL_PARTITION: 'team-a' }
  t.equal(await printed(root, 'kv get owner', '', env), 'a\n')
  t.equal(await printed(root, 'kv get -partition=Team-B owner', '', env), 'b\n')
  t.equal(await printed(root, 'kv get -partition=default owner', '', env), 'cluster\n')
  t.match(await run(b, 'kv get -partition=default owner'), { code: 1, stdout: '' })
  t.match(await run(root, 'kv get owner', '', { CONSUL_PARTITION: 'a_b' }), {
    code: 1,
    stderr: /^CONSUL_PARTITION: "a_b" is not a partition name/,
  })
  t.match(await run(root, 'operator raft list-peers', '', env), { code: 0, stdout: 'first-server' })
  t.match(await run(root, 'operator raft list-peers -partition team-a'), { code: 1, stderr: 'this command is for the whole cluster' })
})

t.test('a config entry goes to the partition that its file names', async t => {
  const entry = 'Kind = "service-defaults" Name = "api" Partition = "team-b" Protocol = "http"'
  t.match(await run(root, 'config write -partition team-a -', entry), { code: 1, stderr: 'leave out one of them' })
  t.match(await run(root, 'config write -', entry, { CONSUL_PARTITION: 'team-a' }), { code: 0 })
  const lists = () => Promise.all([a, b].map(token => printed(token, 'config list -kind service-defaults')))
  t.same(await lists(), ['', 'api\n'])
  t.match(await run(root, 'config delete -filename -', entry), { code: 0, stderr: /^$/ })
  t.same(await lists(), ['', ''])
})

t.test('a team tries a change with nothing but its token', async t => {
  const entry = 'Kind = "service-intentions" Name = "api" Sources = [{ Name = "web", Action = "allow" }]'
  t.match(await run(a, 'whatif -', entry), { code: 0, stderr: /^$/ })
})

t.test('a team exports and lists its services with nothing but its token', async t => {
  await register(a, 'api')
  t.same(await run(a, 'services export -name api -consumer-partitions team-b'), {
    code: 0,
    stdout: 'Successfully exported service "api" to partitions "team-b"\n',
    stderr: '',
  })
  t.match(await run(root, 'services export -partition team-a -name api -consumer-partitions team-b,teamb'), {
    stderr: 'Note: there is no partition teamb yet; did you mean team-b?\n',
  })
  t.same(JSON.parse(await printed(a, 'config read -kind exported-services -name team-a')).Services, [
    { Name: 'api', Consumers: [{ Partition: 'team-b' }, { Partition: 'teamb' }] },
  ])
  t.match(await printed(a, 'catalog nodes'), /^Node +ID +Address +Partition +DC\nn1 +127\.0\.0\.2 +team-a +dc1\n$/)
  t.match(await printed(root, 'operator usage instances -billable'), /^Billable Service Instances Total: 1\n/)
  t.match(await run(a, 'lock l true'), { code: 1, stderr: /\nnext: .* ask a client agent of the partition\n$/ })
  const { node } = JSON.parse(await printed(a, 'connect envoy -bootstrap -node-name n1 -proxy-id api-proxy -grpc-addr 127.0.0.1:1'))
  t.equal(node.metadata.partition, 'team-a')
})

t.test('an agent without partitions serves `default`, and is named as the cause for any other', async t => {
  const older = createServer((request, response) => {
    if (!request.url!.includes('partition=')) return void response.end('["dc1"]')
    response.writeHead(400).end('Invalid query parameter: "partition" - Partitions are a Consul Enterprise feature')
  }).listen(0, '127.0.0.1')
  t.teardown(() => void older.close())
  await once(older, 'listening')
  const ask = against(`127.0.0.1:${(older.address() as AddressInfo).port}`)
  t.same(await ask(['kv', 'get', '-keys', '-partition=default']), { code: 0, stdout: 'dc1\n', stderr: '' })
  t.match(await ask(['kv', 'get', '-keys', '-partition=team-a']), { code: 1, stderr: 'has no admin partitions; upgrade it' })
})
