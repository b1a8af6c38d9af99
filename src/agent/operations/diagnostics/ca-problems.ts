/** Reports a CA that needs its operator. A supplied CA is never replaced automatically, so it expires if these problems are ignored. */
import { X509Certificate } from 'node:crypto'
import { LRUCache } from 'lru-cache'
import { type AdviceText, advised, isthmus } from '../../../lib/text/advice.ts'
import { listed } from '../../../lib/text/listed.ts'
import { isIssuedBy } from '../../../lib/tls/certificate-chain.ts'
import { shortTime } from '../../../mesh/diagnostics/traffic-summary.ts'
import type { CaCondition } from '../../identity/ca/condition.ts'
import { guestsOf } from '../../state/catalog/guest-list.ts'
import type { Tables } from '../../state/catalog/tables/tables.ts'
import type { Found } from './problems.ts'

const maxNamed = 5

const adviceOf: Record<string, AdviceText> = {
  consul: advised`Give the next CA: ${isthmus`connect ca set-config --config-file FILE`}`,
  files: 'Renew the files of connect.ca_config.',
  vault: advised`Check Vault, and the expiry of its CA; then run: ${isthmus`connect ca rotate`}`,
}

const wideAnchors = {
  indirect: { is: "above the CA that signs this cluster's issuer", remedy: "the issuer's parent" },
  root: { is: 'a root of your PKI', remedy: 'an intermediate CA for this cluster alone' },
}

export function* caProblems(ca: CaCondition, nowMs: number): Generator<Found> {
  const { signingEndMs, anchor, sourceProblem, awaited } = ca
  const leftMs = signingEndMs - nowMs
  const subject = anchor ? 'The issuer of the CA' : 'The root certificate of the CA'
  const advice = ca.isSupplied ? adviceOf[ca.provider]! : 'It is renewed automatically; see the log and the clock of the leading server.'
  const expiring = { kind: 'certificate-expiring', advice } as const
  if (leftMs <= 0)
    yield { kind: 'certificate-expired', severity: 'critical', text: `${subject} expired ${shortTime(-leftMs)} ago.`, advice }
  else if (ca.isSupplied && leftMs < ca.leafTtlMs) {
    const text = `${subject} expires in ${shortTime(leftMs)}, so new certificates are shorter than LeafCertTTL.`
    yield { ...expiring, severity: 'critical', text, advice: advised`If it is meant to be this short, lower LeafCertTTL. ${advice}` }
  } else if (ca.isSupplied && nowMs > ca.lastThirdMs) yield { ...expiring, text: `${subject} expires in ${shortTime(leftMs)}.` }
  if (anchor && nowMs < anchor.notAfterMs && anchor.notAfterMs - nowMs < (anchor.notAfterMs - anchor.notBeforeMs) / 3) {
    const text = `The anchor of the CA expires in ${shortTime(anchor.notAfterMs - nowMs)}.`
    yield { ...expiring, text, advice: 'Give the CA a new anchor in time: it becomes active only once every peer has it.' }
  }
  // During a return to the built-in CA, the anchor is already being replaced.
  if (ca.wideAnchor && ca.provider !== 'consul') {
    const { is, remedy } = wideAnchors[ca.wideAnchor]
    const setting = ca.provider === 'vault' ? 'root_pki_path' : 'anchor_file, or ca.anchorSecret in the Helm chart'
    yield {
      kind: 'certificate-shared',
      text: `The anchor of the CA is ${is}, and every other CA below it can issue this cluster's identities.`,
      advice: `Make ${remedy} the anchor: set ${setting}. If the anchor serves only this cluster, set dedicated_anchor = true in connect.ca_config instead.`,
    }
  }
  if (sourceProblem !== undefined) {
    const text = `The issuer of the CA signs for another ${shortTime(Math.max(0, leftMs))}, and cannot be renewed: ${sourceProblem}.`
    yield {
      kind: 'certificate-source',
      text,
      advice: advised`Fix that; the leading server retries by itself. To retry now: ${isthmus`connect ca rotate`}`,
    }
  }
  if (awaited.length > 0) {
    yield {
      kind: 'certificate-staged',
      text: `The new root of the CA waits for ${listed(awaited, maxNamed)}.`,
      advice: advised`Reconnect, upgrade or remove them; a guest needs its new instructions, and cannot confirm. To go on without them: ${isthmus`connect ca set-config --force-without-cross-signing`}`,
    }
  }
}

/** Caches the public key of each root, because parsing is expensive and every summary sees the same roots. */
const publicKeys = new LRUCache<string, string>({
  max: 4096,
  memoMethod: pem => new X509Certificate(pem).publicKey.export({ type: 'spki', format: 'der' }).toString('base64'),
})

const certificates = new LRUCache<string, X509Certificate>({ max: 4096, memoMethod: pem => new X509Certificate(pem) })

/**
 * Reports peers that use the same CA anchor (root key) as this cluster, and guests whose CA it has signed. Any issuer below an anchor can
 * issue the identities of all its clusters.
 */
export function* sharedAnchorProblems(tables: Tables): Generator<Found> {
  const { roots } = tables.caRoots().value
  const own = new Set(roots.map(root => publicKeys.memo(root.rootCert)))
  for (const { peer, rootPems } of tables.trustBundles().value) {
    if (!rootPems.some(pem => own.has(publicKeys.memo(pem)))) continue
    yield {
      kind: 'certificate-shared',
      peer,
      text: `Peer ${peer} uses the same CA anchor as this cluster, so each can issue the identities of the other.`,
      advice: 'Give each cluster an anchor of its own.',
    }
  }
  const anchors = roots.filter(root => root.issuerChain).map(root => certificates.memo(root.rootCert))
  for (const { name, guest } of guestsOf(tables)) {
    if (!anchors.some(anchor => guest.cas.some(pem => isIssuedBy(certificates.memo(pem), anchor)))) continue
    yield {
      kind: 'certificate-shared',
      peer: name,
      text: `The anchor of the CA has signed a CA of the guest ${name}, which can therefore issue this cluster's identities.`,
      advice: 'Give this cluster an anchor of its own.',
    }
  }
}
