/**
 * Collects the facts that the `why` command reports about the listeners and certificates of an ingress or API gateway. It reads no private
 * key.
 */
import { X509Certificate } from 'node:crypto'
import { RecentMap } from '../../../lib/collections/recent-map.ts'
import { missingCertificates } from '../../../mesh/edge/binding.ts'
import type { EdgeCertificate } from '../../../mesh/snapshot/edge-listener.ts'
import type { CertificateFit, EdgeFacts } from '../../../mesh/explain/why-edge.ts'
import type { WhyCertificate } from '../../../mesh/explain/why-report.ts'
import type { SidecarPlan } from '../../../mesh/plan/plan.ts'
import { JwtVerifier } from '../../../wire/jwt/jwt-verifier.ts'
import { edgeSources } from '../../state/catalog/entries/edge-sources.ts'
import { ReadSet } from '../../state/catalog/tables/read-set.ts'
import type { SnapshotContext } from './snapshot-builder.ts'

export function edgeFacts({ self, listeners, jwtProviders }: SidecarPlan, { tables }: SnapshotContext): EdgeFacts {
  const sources = edgeSources(tables, new ReadSet())
  const tokens = new JwtVerifier(jwtProviders)
  const ofApi = (port: number) =>
    (tables.configEntry('api-gateway', self.service).value?.listeners ?? [])
      .filter(each => each.port === port)
      .flatMap(each => missingCertificates(each, sources).map(({ name }) => name))
  const ofIngress = (port: number) => {
    const entry = tables.configEntry('ingress-gateway', self.service).value
    const listener = entry?.listeners?.find(each => each.port === port)
    const own = listener?.tls?.sds?.certResource || entry?.tls.sds?.certResource
    const named = [own, ...(listener?.services ?? []).map(({ tls }) => tls?.sds?.certResource)].flatMap(name => name || [])
    return named.filter(name => sources.certificate('', name) === undefined)
  }
  return {
    entry: `${self.kind}/${self.service}`,
    listeners,
    missingCertificates: port => [...new Set(self.kind === 'api-gateway' ? ofApi(port) : ofIngress(port))],
    inspect: (certificate, host) => inspect(certificate, host, self.dnsNames ?? []),
    tokens: request => tokens.explain(request),
    passTokens(head, areRead) {
      if (areRead)
        tokens.pass(
          tokens.read(head, () => tokens),
          head,
        )
      else tokens.removeClaims(head)
    },
  }
}

function inspect(certificate: EdgeCertificate, host: string, meshNames: readonly string[]): CertificateFit {
  if (certificate.source === 'files') return { fit: 'unknown' }
  if (certificate.source === 'mesh')
    return { fit: meshNames.includes(host) ? 'exact' : meshNames.includes(host.replace(/^[^.]+/, '*')) ? 'wildcard' : 'none' }
  const [facts] = certificatesOf([certificate.certPem])
  if (facts === undefined) return { fit: 'none' }
  const leaf = new X509Certificate(certificate.certPem)
  const address = /^\[(.*)\]$/.exec(host)?.[1] ?? /^\d+(?:\.\d+){3}$/.exec(host)?.[0]
  const has = (wildcards: boolean) => {
    try {
      return (address === undefined ? leaf.checkHost(host, { wildcards }) : leaf.checkIP(address)) !== undefined
    } catch {
      return false
    }
  }
  return { fit: has(false) ? 'exact' : has(true) ? 'wildcard' : 'none', facts }
}

/** `check` asks `why` for each import, and parsing the peer's roots again would be a tenth of each answer. */
const parsed = new RecentMap<X509Certificate>(64)

export function certificatesOf(pems: readonly string[]): WhyCertificate[] {
  const now = Date.now()
  return pems.flatMap(pem => {
    try {
      const certificate = parsed.get(pem) ?? new X509Certificate(pem)
      parsed.set(pem, certificate)
      const { subject, validFrom, validTo } = certificate
      const [notBefore, notAfter] = [new Date(validFrom), new Date(validTo)] as const
      const dates = { notBefore: notBefore.toISOString(), notAfter: notAfter.toISOString() }
      return [{ subject: subject ?? '', ...dates, expired: notAfter.getTime() <= now }]
    } catch {
      return []
    }
  })
}
