// A new anchor, which guests cannot confirm, waits for the operator.
import { readFileSync } from 'node:fs'
import { join } from 'node:path'
import t from 'tap'
import { companyCa, writeIssuer } from '../../agent/identity/ca/company-pki.ts'
import { needsOpenssl } from '../../support/needs.ts'
import { issue } from '../../support/partner-pki.ts'
import { ClusterProcess, until } from '../../support/processes.ts'
import { temporaryDirectory } from '../../support/temporary-directory.ts'

t.test('an anchor that is renewed unattended waits for guests', { skip: needsOpenssl() }, async t => {
  const dir = temporaryDirectory('ca')
  const renew = (name: string) => {
    const anchor = companyCa(dir, name)
    return writeIssuer(dir, anchor, companyCa(dir, `${name}-issuer`, { parent: anchor }))
  }
  const west = await ClusterProcess.startInsecure('west', { connect: { ca_provider: 'files', ca_config: renew('first') } })
  t.teardown(() => west.stop())
  await west.api('PUT', '/v1/config', { Kind: 'mesh', Guests: { Domain: 'partners.example' } })
  await west.api('PUT', '/v1/isthmus/guests/acme', { Callers: [{ Name: 'billing', Certificates: [issue('billing').cert] }] })
  renew('second')
  await west.cli('connect', 'ca', 'rotate')
  const configuration = async () => (await west.api('GET', '/v1/connect/ca/configuration')).text
  await t.resolves(until('the guest is awaited', async () => (await configuration()).includes('the guest acme')))
  await west.cli('connect', 'ca', 'set-config', '--force-without-cross-signing')
  t.notMatch(await configuration(), 'StagedRootID', 'the advised command activates it')

  const CAs = [readFileSync(join(dir, 'second-issuer.pem'), 'utf8')]
  await west.api('PUT', '/v1/isthmus/guests/sister', { CAs, Callers: [{ Name: 'billing', SubjectAltNames: ['billing.example'] }] })
  t.match((await west.cli('check')).stdout, /has signed a CA of the guest sister/, "a guest's CA below the anchor is reported")
})
