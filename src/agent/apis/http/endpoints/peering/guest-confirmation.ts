/**
 * Asks the mesh gateways about the settings for guests (partners that call with client certificates). Only a gateway can read the
 * certificate files that the settings name, and it describes them in its traffic reports.
 */
import { setTimeout as delay } from 'node:timers/promises'
import { adviceFields } from '../../../../../lib/text/advice.ts'
import type { WhyScene } from '../../../../../mesh/explain/why-scene.ts'
import type { SettingsConfirmation } from '../../../../../wire/sharing/guests.ts'
import { proxyKey } from '../../../../../wire/proxies/traffic-report.ts'
import { type Unconfirmed, confirmChange } from '../../../../mesh/traffic/confirm-change.ts'
import { confirmationLimits } from '../../../../mesh/traffic/confirmations.ts'
import { certificateFileReports } from '../../../../operations/diagnostics/guest-problems.ts'
import { reportOf } from '../../../../operations/access/report.ts'
import { json } from '../../reply.ts'
import type { Call } from '../../route.ts'
import { viewerOf, partsOf } from '../../../../operations/access/sharing-source.ts'

const pollMs = 250
/** Time for a gateway to read the files again and report the result. Until then, a problem may be one that the operator has just fixed. */
const rereadMs = 5000

/**
 * Waits until the gateways have applied the settings. A gateway confirms a snapshot before it has read the certificate files, so it counts
 * as confirmed only once its traffic report is about those files.
 */
export async function confirmSettings(call: Call) {
  const [by, beganMs] = [viewerOf(call), performance.now()]
  const read = async () => certificateFileReports(await call.agent.traffic.scene(), by)
  // Read first, so that the request for reports reaches the gateways together with the request for confirmation.
  await read()
  const { confirmed, unconfirmed, streams } = await confirmChange(partsOf(call), { services: [], meshGateways: true }, by, call.signal)
  const statesOf = (key: string) => streams.flatMap(each => (proxyKey(each.node, each.proxyId) === key ? each.state : []))
  const hasConfirmed = (key: string) => statesOf(key).length > 0 && statesOf(key).every(each => each === 'confirmed')
  let files = await read()
  const awaited = () => files.unreported.filter(each => hasConfirmed(each.key))
  const timeoutMs = () => (awaited().length > 0 ? confirmationLimits.longestMs : files.problems.length > 0 ? rereadMs : 0)
  while (performance.now() - beganMs < timeoutMs() && !call.signal.aborted) files = await delay(pollMs).then(read)
  const silent = awaited().map(({ node }): Unconfirmed => ({
    Text: `the mesh gateway on ${node} has not reported whether it can use the certificate files.`,
    Advice: 'Read its log, or repeat the command.',
    lacking: 'gateway',
  }))
  return json({
    Access: reportOf(confirmed - silent.length, [...unconfirmed, ...silent], []),
    Problems: files.problems.map(({ text, advice }) => ({ Text: text, ...adviceFields(advice) })),
  } satisfies SettingsConfirmation)
}

/** Returns a problem with the certificate files that makes the calls of guests fail at some gateway. Waits for the gateways' first reports. */
export async function failingCertificate({ agent, caller }: Pick<Call, 'agent' | 'caller'>): Promise<WhyScene['guestCertificateFailure']> {
  if (!agent.tables.configEntry('mesh', 'mesh').value?.guests?.certificate) return undefined
  const deadlineMs = performance.now() + confirmationLimits.longestMs
  for (; ; await delay(pollMs)) {
    const scene = await agent.traffic.scene()
    const { unreported, problems } = certificateFileReports(scene, caller.authorizer)
    const failing = problems.find(each => each.severity === 'critical')
    if (failing) return { text: failing.text, next: failing.advice, isExpired: failing.kind === 'certificate-expired' }
    if (unreported.length === 0 || scene.heard.every(each => each.complete) || performance.now() > deadlineMs) return undefined
  }
}
