// The checks of a certificate outside a handshake, compared with those of OpenSSL. The certificates come from the `openssl` command.
import { execFileSync, spawnSync } from 'node:child_process'
import { X509Certificate } from 'node:crypto'
import { readFileSync, writeFileSync } from 'node:fs'
import { join } from 'node:path'
import t from 'tap'
import { trustedPath } from '../../../src/lib/tls/certificate-chain.ts'
import { restrictionProblem } from '../../../src/lib/tls/path-restrictions.ts'
import { needsOpenssl } from '../../support/needs.ts'
import { temporaryDirectory } from '../../support/temporary-directory.ts'

const cwd = temporaryDirectory('paths')
const ca = 'basicConstraints=critical,CA:true'
const web = 'subjectAltName=URI:spiffe://east.consul/web'
let count = 0

/** Issues a certificate for each line, from the root down, and returns their files, leaf first. A line has extensions, and flags after `--`. */
function issue(...lines: string[]): string[] {
  const files: string[] = []
  for (const [depth, line] of lines.entries()) {
    const [extensions, flags = ''] = line.split(' -- ')
    const file = String(++count)
    const key = flags.includes('-newkey') ? '' : '-newkey ec -pkeyopt ec_paramgen_curve:P-256'
    const issuer = depth === 0 ? '' : `-CA ${files[0]} -CAkey ${files[0]}.key`
    const added = extensions!.split(' ').map(each => `-addext ${each}`)
    const args = `req -x509 -config empty -nodes -subj /O=${depth} -out ${file} -keyout ${file}.key ${key} ${issuer} ${added.join(' ')} ${flags}`
    execFileSync('openssl', args.trim().split(/ +/), { cwd, stdio: 'pipe' })
    files.unshift(file)
  }
  return files
}

function pathOf(files: string[]): X509Certificate[] {
  const chain = files.map(file => new X509Certificate(readFileSync(join(cwd, file))))
  return trustedPath(chain.slice(0, -1), chain.slice(-1), Date.now())!
}

function verdicts(files: string[], verified: string[]) {
  const issuers = files.slice(1, -1).flatMap(file => ['-untrusted', file])
  const args = ['verify', '-purpose', 'sslclient', '-auth_level', '2', '-CAfile', files.at(-1)!, ...issuers, files[0]!]
  const own = restrictionProblem(pathOf(files), 'clientAuth', pathOf(verified)) === undefined
  return { own, openssl: spawnSync('openssl', args, { cwd }).status === 0 }
}

t.test('a path is accepted only if OpenSSL accepts it', { skip: needsOpenssl() }, async t => {
  writeFileSync(join(cwd, 'empty'), '')
  const constrained = (domain: string) => `${ca} nameConstraints=critical,permitted;URI:${domain}`
  const verified = issue(ca, constrained('east.consul'), web)
  const accepted = {
    'no restrictions': [ca, web],
    'a path length and key usages that fit': [
      `${ca},pathlen:1`,
      `${ca},pathlen:0`,
      `${web} extendedKeyUsage=clientAuth keyUsage=digitalSignature`,
    ],
    'the name constraints of the verified path': [ca, constrained('east.consul'), web],
  }
  const refused = {
    'name constraints that exclude the leaf': [ca, constrained('west.consul'), web],
    'name constraints of the root': [constrained('west.consul'), web],
    'the same name constraints over another name': [ca, constrained('east.consul'), `${web},URI:spiffe://west.consul/web`],
    'an exceeded path length': [ca, `${ca},pathlen:0`, ca, web],
    'a leaf for servers': [ca, `${web} extendedKeyUsage=serverAuth`],
    'an issuer for e-mail': [ca, `${ca} extendedKeyUsage=emailProtection`, web],
    'a key that may not sign': [ca, `${web} keyUsage=keyEncipherment`],
    'an unknown critical extension': [ca, `${web} 1.2.3.4=critical,ASN1:NULL`],
    'a signature with SHA-1': [ca, `${web} -- -sha1`],
    'a short RSA key': [`${ca} -- -newkey rsa:1024`, web],
  }
  for (const [what, lines] of Object.entries(accepted))
    t.strictSame(verdicts(issue(...lines), verified), { own: true, openssl: true }, what)
  for (const [what, lines] of Object.entries(refused))
    t.strictSame(verdicts(issue(...lines), verified), { own: false, openssl: false }, what)
})
