// A host follows `--apply .` in a directory that it has reached through a symbolic link, as deployments lay it out.
import { mkdirSync, renameSync, symlinkSync, writeFileSync } from 'node:fs'
import { join } from 'node:path'
import { rootCertificates } from 'node:tls'
import t from 'tap'
import { Host } from '../../../src/cli/commands/up/host.ts'
import type { ShareRow } from '../../../src/wire/sharing/shares.ts'
import { freePorts } from '../../support/free-ports.ts'
import { needsLinux } from '../../support/needs.ts'
import { until } from '../../support/processes.ts'
import { hostNamed, stopHosts } from '../../support/scenes/up-hosts.ts'
import { temporaryDirectory } from '../../support/temporary-directory.ts'

t.setTimeout(300_000)

await t.test('a followed directory', { skip: needsLinux('further loopback addresses') }, async t => {
  t.teardown(stopHosts)
  const [publicPort, appPort] = await freePorts(2)
  const [vendor, root] = [hostNamed('vendor'), temporaryDirectory('deployment')]
  const [current, caFile] = [join(root, 'current'), join(root, 'releases', 'ca.pem')]
  const deploy = (release: string, path: string) => {
    const directory = join(root, 'releases', release)
    const app = `name: box, app: "https://127.0.0.1:${appPort}", app-ca: ../ca.pem, source-address: 127.0.0.6`
    mkdirSync(directory, { recursive: true })
    writeFileSync(join(directory, 'app.yaml'), `apps: [{ ${app}, shares: [] }]`)
    writeFileSync(join(directory, 'acme.yaml'), `apps: [{ name: box, shares: [{ with: acme, path: ${path} }] }]`)
    symlinkSync(directory, join(root, 'next'))
    renameSync(join(root, 'next'), current)
  }
  const sharedPaths = async () => (JSON.parse(await vendor.must('share --format json')) as ShareRow[]).flatMap(each => each.Paths).join()
  const trusts = async (pem: string) =>
    JSON.stringify(await new Host(vendor.directory).client().json('GET', '/v1/agent/services')).includes(pem.split('\n')[1]!.slice(0, 64))
  const skipped = async () => (await vendor.problems()).filter(each => each.Kind === 'file-skipped').map(each => each.Text)

  const [oldCa, newCa] = rootCertificates as [string, string]
  deploy('1', '/v1')
  writeFileSync(caFile, `${oldCa}\n${newCa}`)
  await vendor.up('--public', `127.0.0.1:${publicPort}`)
  await vendor.must('invite acme')
  const workingDirectory = process.cwd()
  process.chdir(current)
  vendor.env['PWD'] = current
  await vendor.up('--apply', '.').finally(() => process.chdir(workingDirectory))
  await until('the first release is applied', async () => (await sharedPaths()) === '/v1')

  await t.test('a switched link is followed', async t => {
    deploy('2', '/v2')
    await t.resolves(until('the second release is applied', async () => (await sharedPaths()) === '/v2'))
    t.match(await vendor.run(`apply ${join(root, 'releases', '2')}`), { code: 0 }, "the link's target counts as the followed path")
  })

  await t.test('the file of app-ca is followed', async t => {
    t.ok(await trusts(oldCa), 'the old CA is trusted at first')
    writeFileSync(caFile, newCa)
    await until('the old CA is removed', async () => !(await trusts(oldCa)))
    t.ok(await trusts(newCa), 'the new CA stays')
  })

  await t.test('offboard names the file that lists a share of the peer', async t => {
    t.match((await vendor.run('peering offboard --name acme --dry-run')).stderr, /Warning: \S*acme\.yaml lists box for host@acme/)
  })

  await t.test('a misnamed file is reported, and its share is withdrawn', async t => {
    renameSync(join(current, 'acme.yaml'), join(current, 'acme.YAML'))
    await until('the share is withdrawn', async () => (await sharedPaths()) === '')
    t.match(await skipped(), [/acme\.YAML is not read/], 'status names the file')
    t.match((await vendor.run(`apply ${current}`)).stderr, /Warning: .*acme\.YAML is not read/, 'apply names it too')
    renameSync(join(current, 'acme.YAML'), join(current, '.acme.YAML'))
    await t.resolves(
      until('no file is reported', async () => (await skipped()).length === 0),
      'the advised dot ends the problem',
    )
  })
})
