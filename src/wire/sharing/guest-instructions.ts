/** Writes the set-up instructions to send to a guest. The text contains no secret, and can be written before the guest is created. */
import { isIP } from 'node:net'
import { MeshError } from '../../lib/errors.ts'
import { splitHostPort } from '../../lib/net/address.ts'
import { advised, isthmus } from '../../lib/text/advice.ts'
import { visible } from '../../lib/text/escaped-text.ts'
import { shellWord } from '../../lib/text/shell-word.ts'
import { certificateBlocks } from '../../lib/tls/pem.ts'
import { selfIssued } from '../../lib/tls/self-issued.ts'
import { compileOrigin } from '../../mesh/authorization/authorize.ts'
import { guestNamePattern } from '../../mesh/names/guest-names.ts'
import { isSameName } from '../../mesh/names/service-name.ts'
import { termsLine } from '../../mesh/sharing/terms-line.ts'
import type { GuestInstructions, GuestList, GuestView } from './guests.ts'
import { type ShareRow } from './shares.ts'

/** `roots` has the cluster's CA certificates in PEM. */
export function guestInstructions(name: string, settings: GuestList, rows: readonly ShareRow[], roots: string): GuestInstructions {
  if (!guestNamePattern.test(name))
    throw new MeshError('bad-request', `${name} is not a name for a guest: use up to 40 of a-z, 0-9 and single hyphens`)
  if (settings.Domain === '')
    throw new MeshError('bad-request', advised`Guests have no domain yet. Set it with: ${isthmus`guest configure --domain DOMAIN`}`)
  const guest = settings.Guests.find(each => each.Name === name)
  const caller = guest?.Callers[0]?.Name ?? 'client'
  const caFile = !settings.Certificate && `${settings.Domain}-ca.pem`
  const curl = (as: string) => `curl --cert ${as}.pem --key ${as}.key${caFile ? ` --cacert ${caFile}` : ''}`
  const urls = Object.entries(guest?.URLs ?? {})
  const calls = urls.flatMap(([service, url]) => sharesOf(service, guest!, rows).flatMap(each => callLines(curl(each.Caller), url, each)))
  // Node and Python accept a chain only if it ends at a self-issued certificate.
  const anchors = certificateBlocks(roots).map(each => selfIssued(each).trim())
  const forJava = anchors.length > 1 ? ["#    Trust each of these certificates. Java's keytool imports only the first of a file."] : []
  const steps = [
    certificateStep(name, caller, guest),
    ...(caFile
      ? [[`Save our CA certificate. Trust it for these calls only.`, `cat > ${caFile} <<'END'`, ...anchors, 'END', ...forJava]]
      : []),
    callStep(curl(caller), name, calls, settings),
  ]
  const text = steps.map(([title, ...commands], i) => `# ${i + 1}. ${title}\n${commands.join('\n')}`)
  const heading = [
    `# How ${name} calls our services: HTTPS or gRPC with a client certificate. There is nothing to install.`,
    '# Run this text with sh, or paste its commands without the comments, which zsh does not accept at its prompt.',
  ]
  const note = guest
    ? `no caller of ${name} has a share, so the text has no real URL`
    : `there is no guest ${name} yet; create it when the partner has sent its certificate`
  return { Text: [heading.join('\n'), ...text].join('\n\n'), Notes: calls.length === 0 ? [note] : [] }
}

function certificateStep(name: string, caller: string, guest: GuestView | undefined): string[] {
  const named = guest?.Callers.flatMap(each => each.SubjectAltNames) ?? []
  if (named.length > 0)
    return [
      'Get a client certificate from your CA, with one of these subject alternative names and the usage clientAuth.',
      ...named.map(each => `#      ${each}`),
      `#    Put it into ${caller}.pem, followed by its intermediate certificates, and its key into ${caller}.key. You may renew it at any time.`,
    ]
  // Without named_curve, the LibreSSL of macOS writes explicit curve parameters, which Go and Java cannot read.
  const request = `openssl req -x509 -newkey ec -pkeyopt ec_paramgen_curve:P-256 -pkeyopt ec_param_enc:named_curve -sha256 -nodes -days 365 -subj /CN=${`${caller}.${name}`.slice(0, 64)}`
  // `req -x509` makes a CA certificate, which Chromium on Linux offers only with nsCertType. OpenSSL 1.1 would add CA:FALSE beside CA:TRUE.
  const command = `${request} -addext extendedKeyUsage=clientAuth -addext nsCertType=client -keyout ${caller}.key -out ${caller}.pem`
  if (guest === undefined) return [`Make a key and a certificate. Send us ${caller}.pem, and keep ${caller}.key secret.`, command]
  // Print the openssl command commented out, because running it would overwrite the key of the registered certificate.
  return [
    `We have registered your certificate; this text calls it ${caller}.pem, and its key ${caller}.key.`,
    '#    To renew it, run this in another folder, send us the new .pem file, and switch once we have registered it:',
    `#    ${command}`,
  ]
}

/** Returns the share that is in force for each of the guest's callers. */
function sharesOf(service: string, { Name, Callers }: GuestView, all: readonly ShareRow[]): ShareRow[] {
  const rows = all.filter(each => each.Peer === Name && (each.Service === '*' || isSameName(each.Service, service)))
  const sources = rows.map(({ Caller, Service }) => ({
    name: Caller,
    destination: Service,
    peer: Name,
    type: 'consul',
    precedence: 0,
    action: 'allow' as const,
  }))
  const ruleOf = compileOrigin(sources, Name, { defaultAction: 'deny', httpLike: true })
  return Callers.flatMap(({ Name: Caller }) => {
    const row = rows.find((_, at) => sources[at] === ruleOf(Caller).source)
    const isInForce = row && row.State === 'active' && !row.IsBlocked
    return isInForce ? { ...row, Caller } : []
  })
}

/** Returns the terms of a share, and a call that they allow. Only a GET is left uncommented, because partners run the text as a script. */
function callLines(
  curl: string,
  url: string,
  { Caller, Access, PartnerAccess, Limits, ExpiresAt, Paths = [], Methods = [] }: ShareRow,
): string[] {
  const access = PartnerAccess ?? Access
  const terms = termsLine(access === 'all' ? 'all requests' : access, Limits && `${Limits} per instance`, ExpiresAt)
  const isGet = Methods.length === 0 || Methods.includes('GET')
  const call = `${isGet ? curl : `# ${curl} -X ${Methods[0]}`} ${shellWord(`${url}${Paths[0] ?? '/'}`)}`
  return [`#    Allowed for ${Caller}: ${terms}`, call].map(visible)
}

function callStep(curl: string, name: string, calls: readonly string[], { Domain, Gateways }: GuestList): string[] {
  const gateway = splitHostPort(Gateways[0] ?? '')
  if (calls.length === 0)
    return ['Call a service once we have shared it.', `# ${curl} https://SERVICE--${name}.${Domain}:${gateway?.port ?? 8443}/`]
  const host = gateway && (isIP(gateway.host) === 6 ? `[${gateway.host}]` : gateway.host)
  return [
    'Call the services. A refused call gets status 403 with the reason, and a call over your quota gets 429.',
    ...calls,
    '#    Send the host name both as the TLS server name (SNI) and as Host. A proxy needs settings for that:',
    '#      nginx: proxy_ssl_server_name on;   HAProxy: sni str(NAME), check-sni NAME, and http-request set-header Host NAME',
    ...(gateway ? [`#    If the name does not resolve yet, add: --connect-to ${shellWord(`::${host}:${gateway.port}`)}`] : []),
  ]
}
