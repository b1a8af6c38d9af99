/** Reports when the certificate of the HTTPS listener expires: as a metric, and with a warning once it is not valid. */
import { X509Certificate } from 'node:crypto'
import { systemClock, type Clock } from '../../../lib/clock.ts'
import type { Logger } from '../../../lib/log.ts'
import { Gauge, type Registry } from '../../../lib/metrics.ts'
import { outOfDate, whenDue, type DueTimer, type Validity } from '../../../lib/time/validity.ts'
import type { ListenerCertificates } from './listener-certificates.ts'

export interface ExpiryOptions {
  metrics: Registry
  logger: Logger
  clock?: Clock | undefined
}

/** Warns at once, at each change of the certificate, and when it expires. */
export function watchExpiry(
  certificates: Pick<ListenerCertificates, 'context' | 'onChange'>,
  { metrics, logger, clock = systemClock }: ExpiryOptions,
): { close(): void } {
  let validity: Validity
  let expiry: DueTimer | undefined
  const warn = (): boolean => {
    const problem = outOfDate(validity, clock.nowMs())
    if (problem !== undefined)
      logger.warn({ problem }, 'the certificate of the HTTPS listener is not valid now; clients refuse it until it is renewed')
    return problem !== undefined
  }
  const look = () => {
    expiry?.cancel()
    validity = validityOf(String(certificates.context().cert))
    if (!warn()) expiry = whenDue(clock, () => validity.validBeforeMs - clock.nowMs(), warn)
  }
  look()
  certificates.onChange(look)
  expiryGauge(metrics, () => Math.floor((validity.validBeforeMs - clock.nowMs()) / 1000))
  return { close: () => expiry?.cancel() }
}

export function expiryGauge(registry: Registry, secondsLeft: () => number): void {
  const gauge: Gauge = new Gauge({
    name: 'isthmus_agent_tls_cert_expiry_seconds',
    help: 'Seconds until the certificate of the HTTPS listener expires; negative once it has.',
    registers: [registry],
    collect: () => gauge.set(secondsLeft()),
  })
}

function validityOf(pem: string): Validity {
  const { validFrom, validTo } = new X509Certificate(pem)
  return { validAfterMs: Date.parse(validFrom), validBeforeMs: Date.parse(validTo) }
}
