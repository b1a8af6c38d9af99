// The life of the packages on two bare hosts with systemd. The vendor installs the .deb with apt, and Acme the .rpm with rpm.
import { once } from 'node:events'
import { appendFileSync, cpSync, mkdirSync } from 'node:fs'
import { join, resolve } from 'node:path'
import t, { type Test } from 'tap'
import { temporaryDirectory } from '../support/temporary-directory.ts'
import { until } from '../support/until.ts'
import { releaseFolder, unpackArchive } from './artefacts.ts'
import { bootDebian, linkHosts } from './debian-host.ts'

/** Returns a folder with the release in `this`, and in `next` the packages of a later version whose program differs. */
async function prepareDownloads(): Promise<string> {
  const work = temporaryDirectory('downloads')
  cpSync(releaseFolder, join(work, 'this'), { recursive: true })
  const build = { directory: unpackArchive(), version: '999.0.0', isTestBuild: true, level: 0, work, output: join(work, 'next') }
  appendFileSync(join(build.directory, 'dist/bin/program/agent.cjs'), '\n// The next version.\n')
  mkdirSync(build.output)
  const formats = (await import(resolve('scripts/release/formats.js'))) as Record<'packDeb' | 'packRpm', (build: object) => void>
  formats.packDeb(build)
  formats.packRpm(build)
  return work
}

process.umask(0o022)
const downloads = await prepareDownloads()
const vendor = {
  ...(await bootDebian('vendor', downloads)),
  manager: 'apt',
  install: (version: string) => `apt install -y --reinstall --allow-downgrades /mnt/${version}/*.deb`,
  remove: 'dpkg --purge isthmus',
}
// On Debian, rpm's database does not know the C library.
const acme = {
  ...(await bootDebian('acme', downloads)),
  manager: 'rpm',
  install: (version: string) => `rpm -U --nodeps --oldpackage --replacepkgs /mnt/${version}/*.rpm`,
  remove: 'rpm -e isthmus',
}
const hosts = [vendor, acme]
linkHosts(vendor, acme)
t.teardown(() => Promise.all(hosts.map(host => host.stop())))
await vendor.startTraffic('serve')

const units = 'isthmus-agent isthmus-gateway isthmus-sidecars'
const mainPids = `systemctl show --value -p MainPID ${units} | xargs`
const stopped = '0 0 0\n'
const callPasses = (t: Test, what: string) =>
  t.resolves(
    until(what, async () => (await acme.run('curl -s -m 5 -d order http://127.0.0.1:8080')) === 'order'),
    what,
  )

await t.test('installing starts nothing, and opens no port', async t => {
  const state = 'ss -Hltun; ls -R /etc/systemd/system; cat /etc/passwd; grep -ls ^/opt/isthmus /proc/[0-9]*/cmdline || true'
  for (const { run, install, manager } of hosts) {
    const before = await run(state)
    await run(install('this'))
    t.equal(await run(state), before, `${manager} adds no port, unit, user or process`)
    await t.rejects(run('command -v node || command -v npm'), 'the host has neither Node nor npm')
    const complete = '. /usr/share/bash-completion/completions/isthmus; COMP_WORDS=(isthmus unsh) COMP_CWORD=1; _isthmus; echo $COMPREPLY'
    t.equal(await run(`bash -c '${complete}'`), 'unshare\n', 'bash completes commands')
  }
  const asUser = 'runuser -u nobody -- env HOME=/tmp isthmus up --name vendor'
  await t.rejects(vendor.run(asUser), { code: 1, stderr: /sudo \/opt\/isthmus\/bin\/isthmus up --name vendor/ }, 'the advice names no Node')
})

await t.test("the README's commands share a service, and it returns after a reboot", async t => {
  await vendor.run('isthmus up --name vendor --public 203.0.113.5:8443')
  const invitation = await vendor.run('isthmus invite acme')
  await vendor.run('isthmus share api --app http://localhost:8080 --with acme')
  await acme.run(`cat >acme.invite <<'END'\n${invitation}END`)
  await acme.run('isthmus up --name acme --accept acme.invite')
  await acme.run('isthmus import api@vendor --listen 8080')
  await callPasses(t, 'a call passes')
  await Promise.all(hosts.map(host => host.reboot()))
  await callPasses(t, 'a call passes after the reboot')
})

for (const { run, install, manager } of hosts) {
  await t.test(`${manager} upgrades, downgrades and reinstalls without a failed call`, async t => {
    const callers = await acme.startTraffic('call')
    t.teardown(() => callers.stop())
    for (const version of ['next', 'this']) {
      const before = (await run(mainPids)).trim().split(' ')
      await run(`NODE_OPTIONS=--no-such-flag ${install(version)}`)
      const isReplaced = async () =>
        (await run(mainPids))
          .trim()
          .split(' ')
          .every(pid => pid !== '0' && !before.includes(pid))
      await t.resolves(until('all processes are replaced', isReplaced), `the ${version} version runs`)
    }
    await run(install('this'))
    await Promise.all([once(callers.child, 'close'), callers.stop()])
    const counts = /^\{.*/m.exec(callers.log())![0]
    t.comment(counts)
    t.same((JSON.parse(counts) as { failures: string[] }).failures, [], 'no call fails')
  })
}

await t.test('an upgrade that cannot be applied fails, and the advised command completes it', async t => {
  await vendor.run('echo "no_such_key = 1" >/var/lib/isthmus/agent.d/own.hcl; systemctl disable isthmus-gateway')
  await t.rejects(vendor.run(vendor.install('next')), { code: 100, stdout: /no_such_key.*run: dpkg --configure isthmus/s })
  await callPasses(t, 'the former version still serves')
  t.match(await vendor.run('rm /var/lib/isthmus/agent.d/own.hcl; dpkg --configure isthmus'), /vendor is up\./)
  await t.rejects(vendor.run('systemctl is-enabled isthmus-gateway'), { code: 1, stdout: 'disabled' }, 'a disabled unit stays disabled')
})

await t.test('a failing item of --apply does not fail an upgrade', async t => {
  await vendor.run(`echo 'imports: [{ service: db@acme, listen: 8443 }]' >/etc/access.yaml`)
  await t.rejects(vendor.run('isthmus up --apply /etc/access.yaml'))
  t.match(await vendor.run(vendor.install('this')), /db@acme is not applied/, 'the item is reported')
  await vendor.run('isthmus up --no-apply')
})

for (const { run, install, remove, manager } of hosts) {
  await t.test(`${manager} leaves a stopped host stopped; removal stops a host and keeps its data`, async t => {
    await run(`systemctl stop ${units}; ${install('next')}`)
    t.equal(await run(mainPids), stopped, 'the upgrade starts nothing')
    t.match(await run(`isthmus up; ${remove}`), /keys and data stay in \/var\/lib\/isthmus/)
    t.equal(await run(mainPids), stopped, 'the removal stops all units')
    t.equal(
      await run('mkdir -p /opt; find /opt /usr /etc/systemd/system/*.wants -name "*isthmus*"'),
      '',
      'no file and no enabled unit is left',
    )
    await run(install('this'))
    t.equal(await run(mainPids), stopped, 'a new installation starts nothing')
    await run('isthmus up')
    await callPasses(t, 'the partnership has survived')
  })
}

await t.test('a host of another installation is left alone until it moves to the package', async t => {
  await vendor.run('mkdir "/root/my tools"; cd "/root/my tools"; tar -xf /mnt/this/*.tar.xz; isthmus/bin/isthmus up')
  const before = await vendor.run(mainPids)
  t.match(
    await vendor.run(`${vendor.remove}; ${vendor.install('this')}`),
    /To move it to this package, run: \/opt\/isthmus\/bin\/isthmus up/,
  )
  t.equal(await vendor.run(mainPids), before, 'its processes continue')
  await vendor.run('rm -r "/root/my tools"; /opt/isthmus/bin/isthmus up')
  await vendor.reboot()
  await callPasses(t, 'the moved host serves after a reboot')
})
