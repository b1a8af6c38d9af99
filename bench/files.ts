// Times `isthmus apply` for a directory with one file per customer: the first run, one edit by command, and one edit that `up --apply` follows.
import { execFile } from 'node:child_process'
import { writeFileSync } from 'node:fs'
import { join } from 'node:path'
import { parseArgs, promisify } from 'node:util'
import { Host } from '../src/cli/commands/up/host.ts'
import { freePorts } from '../test/support/free-ports.ts'
import { cliPath, until } from '../test/support/processes.ts'
import { hostNamed, startApp, stopHosts } from '../test/support/scenes/up-hosts.ts'
import { temporaryDirectory } from '../test/support/temporary-directory.ts'

const { values } = parseArgs({ options: { files: { type: 'string', default: '100,1000' }, ports: { type: 'boolean' } } })

async function seconds(work: () => Promise<unknown>): Promise<string> {
  const beganMs = performance.now()
  await work()
  return ((performance.now() - beganMs) / 1000).toFixed(1)
}

async function measure(count: number): Promise<string[]> {
  const [vendor, directory, app] = [hostNamed('vendor'), temporaryDirectory('files'), await startApp('api')]
  await vendor.up('--public', `127.0.0.1:${(await freePorts(1))[0]}`)
  const client = new Host(vendor.directory).client()
  const write = (customer: string, path: string) => {
    const imports = values.ports ? `imports: [{ service: db@${customer}, listen: "${vendor.address}:auto" }]\n` : ''
    writeFileSync(
      join(directory, `${customer}.yaml`),
      `${imports}apps: [{ name: api, shares: [{ with: ${customer}, path: ${path}, for: 30d }] }]`,
    )
  }
  writeFileSync(
    join(directory, 'api.yaml'),
    `apps: [{ name: api, app: "${app.flags.split(' ')[1]}", source-address: 127.0.0.6, shares: [] }]`,
  )
  for (let at = 0; at < count; at += 1) {
    await client.json('POST', '/v1/peering/token', { body: { PeerName: `c${at}` } })
    write(`c${at}`, '/v1')
  }
  const apply = () => promisify(execFile)(process.execPath, [cliPath, 'apply', directory], { env: vendor.env, maxBuffer: 2 ** 26 })
  const first = await seconds(apply)
  write('c0', '/v2')
  const edit = await seconds(apply)
  await vendor.up('--apply', directory)
  await until('the host follows the directory', async () => new Host(vendor.directory).settings.applied !== undefined)
  const isFollowed = (path: string) => async () => (await client.json('GET', '/v1/isthmus/shares')).some(row => row.Paths?.includes(path))
  const follow = (path: string) => (write('c0', path), until('the edit is applied', isFollowed(path), 120_000))
  await follow('/v3')
  const followed = await seconds(() => follow('/v4'))
  await stopHosts()
  return [String(count), first, edit, followed]
}

console.log('| files | first run (s) | one edit (s) | one followed edit (s) |\n|---|---|---|---|')
try {
  for (const count of values.files.split(',')) console.log(`| ${(await measure(Number(count))).join(' | ')} |`)
} finally {
  await stopHosts()
}
