/**
 * `isthmus tls`: creates a CA and certificates signed by it, as files in the working directory. Only their owner can read the keys. Existing
 * files are never overwritten.
 */
import { InvalidArgumentError, type Command } from 'commander'
import { randomInt } from 'node:crypto'
import { existsSync } from 'node:fs'
import { isIP } from 'node:net'
import { messageOf } from '../../../lib/errors.ts'
import { createFiles } from '../../../lib/host/replace-file.ts'
import { UserError } from '../../../lib/user-error.ts'
import { readFile } from '../../../lib/host/user-input.ts'
import { collectTexts, say, wholeNumber } from '../../command.ts'
import type { CliContext } from '../../context.ts'

const dayMs = 86_400_000
const serverWarning = `==> WARNING: Server Certificates grants authority to become a
    server and access all state in the cluster including root keys
    and all ACL tokens. Do not distribute them to production hosts
    that are not server nodes. Store them as securely as CA keys.`

export function registerTls(program: Command, context: CliContext): void {
  const tls = program.command('tls').description('Create a CA and certificates for the HTTPS API of agents and its clients')
  registerCa(tls.command('ca').description('Manage the CA'), context)
  registerCert(tls.command('cert').description('Manage certificates'), context)
}

function registerCa(ca: Command, context: CliContext): void {
  interface Flags {
    domain: string
    days: number
    commonName?: string
    nameConstraint?: boolean
    additionalNameConstraint?: string[]
  }
  ca.command('create')
    .description('Create a CA')
    .option('--domain <name>', 'domain of the cluster', domainName, 'consul')
    .option('--days <number>', 'validity in days', wholeNumber, 1825)
    .option('--common-name <name>', 'common name; default: "Consul Agent CA" and a number')
    .option('--name-constraint', 'restrict the CA to the domain and localhost')
    .option('--additional-name-constraint <name>', 'with --name-constraint: one more name; repeatable', collectTexts)
    .action(async (flags: Flags) => {
      const { domain, days, nameConstraint, additionalNameConstraint: more } = flags
      if (more && !nameConstraint) throw new UserError('Must specify -name-constraint to use -additional-name-constraint')
      const files = [`${domain}-agent-ca.pem`, `${domain}-agent-ca-key.pem`] as const
      for (const file of files) if (existsSync(file)) throw new UserError(`${file} already exists.`)
      // The certificate code is imported only here, so that other commands start faster.
      const { newPrivateKey, privateKeyPem } = await import('../../../agent/identity/ca/certificate.ts')
      const { agentCaCertificate } = await import('../../../agent/identity/ca/agent-certificate.ts')
      const key = await newPrivateKey({ type: 'ec', bits: 256 })
      const commonName = flags.commonName ?? `Consul Agent CA ${randomInt(2 ** 47)}`
      const permittedDomains = nameConstraint ? [...(more ?? []), domain, 'localhost'] : []
      const certificate = agentCaCertificate({ signer: { commonName, key }, validity: fromNow(days), permittedDomains })
      savePair(files, { certificate, key: privateKeyPem(key) }, context)
    })
}

interface CertFlags {
  server?: boolean
  client?: boolean
  cli?: boolean
  dc: string
  domain: string
  node?: string
  days: number
  ca?: string
  key?: string
  additionalDnsname?: string[]
  additionalIpaddress?: string[]
}

function registerCert(cert: Command, context: CliContext): void {
  cert
    .command('create')
    .description('Create a certificate signed by the CA')
    .option('--server', 'for a server')
    .option('--client', 'for a client agent')
    .option('--cli', 'for a command line')
    .option('--dc <name>', 'datacenter', domainName, 'dc1')
    .option('--domain <name>', 'domain of the cluster', domainName, 'consul')
    .option('--node <name>', 'with --server: the name of the node', domainName)
    .option('--days <number>', 'validity in days', wholeNumber, 365)
    .option('--ca <file>', "the CA's certificate; default: DOMAIN-agent-ca.pem")
    .option('--key <file>', "the CA's key; default: DOMAIN-agent-ca-key.pem")
    .option('--additional-dnsname <name>', 'additional DNS name; repeatable', collectTexts)
    .option('--additional-ipaddress <ip>', 'additional IP address; repeatable', collectAddresses)
    .action(async (flags: CertFlags) => createCertificate(flags, context))
}

async function createCertificate(flags: CertFlags, context: CliContext): Promise<void> {
  const { dc, domain, days } = flags
  const { kind, dnsNames, addresses, usages } = subjectOf(flags)
  const caFile = flags.ca ?? `${domain}-agent-ca.pem`
  const keyFile = flags.key ?? `${domain}-agent-ca-key.pem`
  const { newPrivateKey, privateKeyPem } = await import('../../../agent/identity/ca/certificate.ts')
  const { agentCertificate, readAgentCa } = await import('../../../agent/identity/ca/agent-certificate.ts')
  const signer = signerOf(caFile, keyFile, readAgentCa)
  if (kind === 'server') say(context, serverWarning)
  say(context, `==> Using ${caFile} and ${keyFile}`)
  const key = await newPrivateKey({ type: 'ec', bits: 256 })
  const all = {
    commonName: `${kind}.${dc}.${domain}`,
    dnsNames: [...dnsNames, ...(flags.additionalDnsname ?? [])],
    addresses: [...addresses, ...(flags.additionalIpaddress ?? [])],
    usages,
  }
  const certificate = agentCertificate({ ...all, publicKey: key, signer, validity: fromNow(days) })
  const name = freeName(`${dc}-${kind}-${domain}`)
  savePair([`${name}.pem`, `${name}-key.pem`], { certificate, key: privateKeyPem(key) }, context)
}

interface Subject {
  kind: 'server' | 'client' | 'cli'
  dnsNames: string[]
  addresses: string[]
  usages: ('serverAuth' | 'clientAuth')[]
}

/** The kind of the certificate, its names and its key usages. */
function subjectOf(flags: CertFlags): Subject {
  const { dc, domain, node } = flags
  const [kind, ...more] = (['server', 'client', 'cli'] as const).filter(each => flags[each])
  if (kind === undefined) throw new UserError('Please provide either -server, -client, or -cli')
  if (more.length > 0) throw new UserError('Please provide either -server, -client, or -cli, and only one of them')
  if (node !== undefined && kind !== 'server') throw new UserError('-node requires -server')
  const name = `${kind}.${dc}.${domain}`
  const dnsNames = [...(node === undefined ? [] : [`${node}.${name}`]), name, 'localhost']
  if (kind === 'cli') return { kind, dnsNames, addresses: [], usages: [] }
  return {
    kind,
    dnsNames,
    addresses: ['127.0.0.1'],
    usages: kind === 'server' ? ['serverAuth', 'clientAuth'] : ['clientAuth', 'serverAuth'],
  }
}

function signerOf<Ca>(caFile: string, keyFile: string, read: (certPem: string, keyPem: string) => Ca): Ca {
  const files = { ca: readFile(caFile), key: readFile(keyFile) }
  try {
    return read(files.ca.toString(), files.key.toString())
  } catch (error) {
    throw new UserError(`Error reading CA from ${caFile} and ${keyFile}: ${messageOf(error)}`, 1, { cause: error })
  }
}

/** Appends the lowest number to `prefix` for which neither a certificate file nor a key file exists. */
function freeName(prefix: string): string {
  for (let i = 0; ; i++) {
    const name = `${prefix}-${i}`
    if (!existsSync(`${name}.pem`) && !existsSync(`${name}-key.pem`)) return name
  }
}

/** Writes both files or neither, so that a repeated command does not find a certificate without its key. */
function savePair(
  [certificateFile, keyFile]: readonly [string, string],
  { certificate, key }: { certificate: string; key: string },
  context: CliContext,
): void {
  try {
    createFiles([
      { path: certificateFile, content: certificate, mode: 0o644 },
      { path: keyFile, content: key, mode: 0o600 },
    ])
  } catch (error) {
    throw new UserError(`cannot write ${certificateFile} and ${keyFile}: ${messageOf(error)}`, 1, { cause: error })
  }
  for (const file of [certificateFile, keyFile]) say(context, `==> Saved ${file}`)
}

function fromNow(days: number): { notBeforeMs: number; notAfterMs: number } {
  const now = Date.now()
  return { notBeforeMs: now, notAfterMs: now + days * dayMs }
}

/** Validates a DNS name from a flag, because the name becomes part of a file name. */
function domainName(text: string): string {
  if (!/^[A-Za-z0-9](?:[A-Za-z0-9._-]*[A-Za-z0-9])?$/.test(text)) throw new InvalidArgumentError('write it as a DNS name.')
  return text
}

function collectAddresses(text: string, before: string[] = []): string[] {
  if (isIP(text) === 0) throw new InvalidArgumentError('write it as an IP address.')
  return [...before, text]
}
