// A host without root has the names of `up --dns` if another process runs `keep-names`: examples/compose/names.yaml.
import { readFileSync } from 'node:fs'
import t from 'tap'
import { needsProgram } from '../support/needs.ts'
import { cliPath, until } from '../support/processes.ts'
import { needsMachines, startMachine, stopMachines } from '../support/scenes/up-machines.ts'

t.setTimeout(300_000)

await t.test('up --dns with an external keeper', { skip: needsMachines() || needsProgram('nft'), timeout: 300_000 }, async t => {
  t.teardown(stopMachines)
  const acme = await startMachine('acme', '10.0.0.1')
  const program = [process.execPath, cliPath]
  const withoutRoot = ['unshare', '--map-user=1000', 'env', 'ISTHMUS_NAMES_KEEPER=external', ...program]
  acme.launch(...program, 'keep-names', acme.directory)
  const up = acme.launch(...withoutRoot, 'up', '--foreground', '--name', 'acme', '--dns')
  await until('the host is up or has failed', async () => up.log().includes('\nNext') || up.child.stderr!.closed, 120_000)
  t.match(up.log(), 'Every program of this host can call', 'the names pass their check')

  const hosts = readFileSync(acme.hostsFile, 'utf8')
  t.match(await acme.exec(...withoutRoot, 'down'), { code: 0, stderr: /^$/ }, 'down warns of nothing')
  t.equal(readFileSync(acme.hostsFile, 'utf8'), hosts, 'down leaves the names to the keeper')
  t.notMatch(up.log(), /Warning|do not work/, 'the supervisor has not tried to keep the names')
})
