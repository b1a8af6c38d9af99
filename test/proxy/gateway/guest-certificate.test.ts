// The certificate that a mesh gateway presents to guests, from files.
import { writeFileSync } from 'node:fs'
import { join } from 'node:path'
import t from 'tap'
import { silentLogger } from '../../../src/lib/log.ts'
import { GuestCertificate } from '../../../src/proxy/gateway/guests/guest-certificate.ts'
import { issue } from '../../support/partner-pki.ts'
import { temporaryDirectory } from '../../support/temporary-directory.ts'
import { until } from '../../support/until.ts'

t.test('a ca.crt that is written after the certificate is noticed', async t => {
  const [dir, root] = [temporaryDirectory('guests'), issue('root', { isCa: true })]
  const [file, leaf] = [join(dir, 'tls.crt'), issue('wildcard', { issuer: root, names: ['*.partners.example'] })]
  writeFileSync(file, leaf.cert + leaf.key)
  const agent = { put: () => Promise.reject(new Error('files need no agent')) }
  const presented = new GuestCertificate({ agent, proxyId: 'gateway', logger: silentLogger(), onChange: () => undefined })
  t.teardown(() => presented.close())
  const certificate = { source: 'files', name: 'guests', certFile: file, keyFile: file } as const
  await presented.update({ domain: 'partners.example', certificate }, undefined)
  t.match(presented.report(), { isUsable: false, problem: /lacks the certificate of its issuer/ }, 'the missing root is reported')
  writeFileSync(join(dir, 'ca.crt'), root.cert)
  await t.resolves(until('the certificate is usable', async () => presented.report()!.isUsable))
})
