// `isthmus operator key rotate` beside a running agent: tokens and earlier snapshots go on, and each snapshot says which key opens it.
import { execFile } from 'node:child_process'
import { mkdirSync, readFileSync, rmSync } from 'node:fs'
import { join, relative } from 'node:path'
import { promisify } from 'node:util'
import t from 'tap'
import { keyFileOf, readKeyFile, writeKeyFile } from '../../src/agent/state/store/cluster-key.ts'
import { agentWithHttp } from '../support/scenes/agent-parts.ts'
import { cliPath } from '../support/processes.ts'
import { isthmus } from './harness.ts'

const root = '11111111-2222-3333-4444-555555555555'
const acl = { enabled: true, default_policy: 'deny', enable_token_persistence: true, tokens: { initial_management: root } }

t.test('with a relative data_dir, a command in another directory finds the key', async t => {
  const dir = t.testdir({})
  const agent = await agentWithHttp({ grpc: false, dir: relative(process.cwd(), join(dir, 'data')) })
  t.teardown(() => agent.close())
  const env = { ...process.env, ISTHMUS_HTTP_ADDR: agent.url }
  const save = () => promisify(execFile)(process.execPath, [cliPath, 'snapshot', 'save', 'all.tgz'], { cwd: dir, env })
  t.match(await save(), { stdout: /\nIt contains the cluster key/, stderr: /^$/ })
  // The agent would write a file again that is only missing.
  rmSync(join(dir, 'data', 'cluster-key'))
  mkdirSync(join(dir, 'data', 'cluster-key'))
  t.match((await save()).stderr, /^It does not contain the cluster key/, 'a timer hears of a missing key')
})

t.test('the cluster key is replaced', async t => {
  const dir = t.testdir({})
  const start = () => agentWithHttp({ grpc: false, dir: join(dir, 'data'), config: { acl } })
  let agent = await start()
  const cli = async (...args: string[]) => {
    const { code, stdout, stderr } = await isthmus(args, { env: { ISTHMUS_HTTP_ADDR: agent.url, ISTHMUS_HTTP_TOKEN: root } })
    t.same([code, stderr.replaceAll(/^(?:Still open:|The replaced state was saved).*\n/gm, '')], [0, ''], args.join(' '))
    return stdout
  }
  const keyFile = keyFileOf(join(dir, 'data'))
  const ids = () => readKeyFile(keyFile)!.map(({ id }) => id)
  const keyOf = async (file: string) =>
    (JSON.parse(await cli('snapshot', 'inspect', '-format=json', join(dir, file))) as { ClusterKey: object }).ClusterKey

  const [former] = ids() as [string]
  const token = (await cli('acl', 'token', 'create', '-service-identity', 'web', '-description', 'kept')).match(/SecretID: +(\S+)/)![1]!
  await cli('acl', 'set-agent-token', 'default', token)
  await cli('snapshot', 'save', '--without-key', join(dir, 'before.tgz'))

  const said = await cli('operator', 'key', 'rotate')
  const [next] = ids() as [string]
  t.same(ids(), [next, former])
  t.match(
    said,
    new RegExp(
      `^The cluster key is ${next} now; \\d+ records are sealed with it\nSnapshots [^]* need ${former}, which stays in ${keyFile}\n`,
    ),
  )
  t.notMatch(readFileSync(join(dir, 'data', 'acl-tokens.json'), 'utf8'), token)
  await cli('snapshot', 'save', '--without-key', join(dir, 'after.tgz'))
  await cli('snapshot', 'save', join(dir, 'full.tgz'))
  t.same(await keyOf('before.tgz'), { IDs: [former], Included: false })
  t.same(await keyOf('after.tgz'), { IDs: [next], Included: false })
  t.same(await keyOf('full.tgz'), { IDs: [next], Included: true })
  t.match(await cli('snapshot', 'inspect', join(dir, 'before.tgz')), `\n Cluster key  ${former} (not in the file: `)

  const accessorOf = (json: string) => (JSON.parse(json) as { AccessorID: string }).AccessorID
  const later = accessorOf(await cli('acl', 'token', 'create', '-service-identity', 'api', '-description', 'later', '-format', 'json'))
  const listed = JSON.parse(await cli('acl', 'token', 'list', '-format', 'json')) as { AccessorID: string; Description: string }[]
  const revoked = listed.find(({ Description }) => Description === 'kept')!.AccessorID
  await cli('acl', 'token', 'delete', '-accessor-id', revoked)
  const restored = await cli('snapshot', 'restore', '--with-deleted', join(dir, 'before.tgz'))
  t.match(restored.split('\n'), [
    'Restored snapshot',
    'ACL tokens and policies were replaced by those of the archive: 1 of this cluster was deleted, 1 of the archive was added. Use a token of the archive, or the initial management token of the configuration.',
    `Deleted tokens: ${later} (service api, "later"). A proxy that has one of them gets no new endpoints, routes or certificates`,
    `Tokens that were deleted after the backup are valid again: ${revoked} (`,
  ])
  t.match(await cli('acl', 'token', 'list'), /kept/)
  await agent.close()

  writeKeyFile(keyFile, readKeyFile(keyFile)!.slice(0, 1))
  agent = await start()
  t.teardown(() => agent.close())
  t.match(await cli('acl', 'token', 'list'), /kept/, 'the former key is needed for earlier snapshots alone')
  t.equal(agent.parts.defaultToken(), token)
  const offline = await cli('operator', 'key', 'rotate', '--data-dir', join(dir, 'data'))
  t.match(offline, / now; the agent seals its data with it when it starts next\n/)
})
