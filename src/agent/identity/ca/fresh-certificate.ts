/** Renews the certificate of a server's listener before it expires, and when the roots of the CA change. */
import type { Clock, Timer } from '../../../lib/clock.ts'
import { messageOf } from '../../../lib/errors.ts'
import type { Logger } from '../../../lib/log.ts'
import { outOfDate, renewalTime, untilRenewal, whenDue } from '../../../lib/time/validity.ts'
import type { CertificateAuthority, OwnLeaf } from './authority.ts'

export type ServerCertificate = Pick<OwnLeaf, 'certPem' | 'privateKeyPem' | 'validAfterMs' | 'validBeforeMs'>

export interface FreshCertificateOptions {
  ca: Pick<CertificateAuthority, 'onRootsChanged'>
  issue: () => Promise<ServerCertificate>
  /** Called with each renewed certificate, but not with the first one. */
  use: (certificate: ServerCertificate) => void
  /** Name of the listener in log messages, such as `gRPC`. */
  server: string
  clock: Clock
  logger: Logger
}

/** Minimum delay before the next renewal: after a failure, or if the new certificate is already due. */
const retryMs = 5000

/** Asks for a new certificate when the roots change, after two thirds of the current one's lifetime, and when it has expired. */
export function keepCertificateFresh(first: ServerCertificate, options: FreshCertificateOptions): { close(): void } {
  const { ca, issue, use, server, clock, logger } = options
  let timer: Timer | undefined
  let closed = false
  const schedule = (certificate: ServerCertificate) => {
    const renewAtMs = renewalTime(certificate, 2 / 3, clock.nowMs())
    const due = () => {
      const problem = outOfDate(certificate, clock.nowMs())
      if (problem !== undefined)
        logger.error({ problem }, `the certificate of the ${server} server is not valid now; clients cannot connect until it is renewed`)
      renew()
    }
    timer = clock.after(retryMs, () => {
      timer = whenDue(clock, () => untilRenewal(certificate, renewAtMs, clock.nowMs()), due)
    })
  }
  const renew = (): void => {
    timer?.cancel()
    if (closed) return
    issue().then(
      certificate => {
        if (closed) return
        use(certificate)
        schedule(certificate)
      },
      (error: unknown) => {
        logger.error(
          { error: messageOf(error) },
          `renewing the certificate of the ${server} server failed; keeping the old one and retrying`,
        )
        if (!closed) timer = clock.after(retryMs, renew)
      },
    )
  }
  schedule(first)
  const roots = ca.onRootsChanged(renew)
  return {
    close() {
      closed = true
      timer?.cancel()
      roots.close()
    },
  }
}
