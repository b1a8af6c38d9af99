/** A company's PKI, made with the openssl command. */
import { execFileSync } from 'node:child_process'
import { readFileSync, writeFileSync } from 'node:fs'
import { join } from 'node:path'

export interface CompanyCa {
  name: string
  cert: string
  key: string
}

export interface CaWish {
  parent?: CompanyCa
  days?: number
  pathLength?: number
  extensions?: string[]
}

export function companyCa(dir: string, name: string, { parent, days = 365, pathLength, extensions = [] }: CaWish = {}): CompanyCa {
  const constraints = `basicConstraints=critical,CA:TRUE${pathLength === undefined ? '' : `,pathlen:${pathLength}`}`
  const added = [constraints, 'keyUsage=critical,keyCertSign,cRLSign', ...extensions].flatMap(each => ['-addext', each])
  const signer = parent ? ['-CA', `${parent.name}.pem`, '-CAkey', `${parent.name}.key`] : []
  const command = `req -x509 -newkey ec -pkeyopt ec_paramgen_curve:P-256 -nodes -keyout ${name}.key -out ${name}.pem -subj /O=Corp/CN=${name} -days ${days}`
  execFileSync('openssl', [...command.split(' '), ...signer, ...added], { cwd: dir, stdio: 'pipe' })
  return { name, cert: readFileSync(join(dir, `${name}.pem`), 'utf8'), key: readFileSync(join(dir, `${name}.key`), 'utf8') }
}

/** Writes the files of a Secret of cert-manager, and returns `ca_config` for them. */
export function writeIssuer(dir: string, anchor: CompanyCa, issuer: CompanyCa, ...above: CompanyCa[]) {
  const config = { anchor_file: join(dir, 'ca.crt'), cert_file: join(dir, 'tls.crt'), key_file: join(dir, 'tls.key') }
  writeFileSync(config.anchor_file, anchor.cert)
  writeFileSync(config.cert_file, [issuer, ...above].map(each => each.cert).join(''))
  writeFileSync(config.key_file, issuer.key)
  return config
}
