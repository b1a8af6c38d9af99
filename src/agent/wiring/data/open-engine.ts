/**
 * Opens the store in the configured etcd. While etcd is unreachable, as when a whole site boots, or is full, the server retries for ever.
 * An error that an operator must fix, such as a wrong password or certificate, aborts the start.
 */
import { X509Certificate } from 'node:crypto'
import { readFileSync } from 'node:fs'
import { setTimeout as sleep } from 'node:timers/promises'
import type { Clock } from '../../../lib/clock.ts'
import { MeshError, messageOf } from '../../../lib/errors.ts'
import type { Logger } from '../../../lib/log.ts'
import { catalogFloors } from '../../state/catalog/floors.ts'
import type { EtcdSettings } from '../../config/store-settings.ts'
import { isFinal } from '../../state/store/etcd/errors.ts'
import { openEtcdStore } from '../../state/store/etcd/etcd-store.ts'
import type { Store } from '../../state/store/store.ts'

export interface EngineOptions {
  logger: Logger
  clock: Clock
  /** Aborts the wait for etcd. */
  signal?: AbortSignal | undefined
}

export async function openEtcd(settings: EtcdSettings, { logger, clock, signal }: EngineOptions): Promise<Store> {
  const { endpoints, prefix, username, password } = settings
  const tls = () => ({ ca: pemOf(settings, 'caFile'), cert: pemOf(settings, 'certFile'), key: pemOf(settings, 'keyFile') })
  // Read the files first, so that a missing one aborts the start.
  const { cert } = tls()
  if (cert !== undefined) warnBeforeEnd(settings, { logger, clock })
  const stopped = new Promise<never>((_resolve, reject) => {
    const stop = () => reject(new MeshError('unavailable', 'startup was cancelled while waiting for etcd'))
    if (signal?.aborted) stop()
    signal?.addEventListener('abort', stop, { once: true })
  })
  stopped.catch(() => {})
  logger.info({ endpoints, prefix }, 'opening the store in etcd')
  for (;;) {
    const opening = openEtcdStore({ endpoints, tls, username, password, prefix, floors: catalogFloors, logger, clock }).then(ifWritable)
    try {
      return await Promise.race([opening, stopped])
    } catch (error) {
      if (signal?.aborted) {
        void opening.then(
          store => store.close(),
          () => undefined,
        )
        throw error
      }
      // Any other error comes from parsing the certificate or the key, which happens before anything is sent.
      if (!(error instanceof MeshError)) {
        throw new MeshError('invalid', `store.etcd.cert_file and key_file: ${messageOf(error)}`, { cause: error })
      }
      if (isFinal(error.cause)) throw error
      logger.warn({ error: error.message }, 'this server cannot start without its store; trying again')
      // Wait with `sleep`, because the timers of `clock` do not keep the process alive.
      await Promise.race([sleep(retryMs), stopped])
    }
  }
}

const retryMs = 2000

/** Checks that etcd accepts writes, which a starting server needs. A lease is the probe, because a full etcd refuses leases, too. */
async function ifWritable(store: Store): Promise<Store> {
  try {
    await (await store.lease(retryMs)).revoke()
    return store
  } catch (error) {
    await store.close()
    throw error
  }
}

/**
 * Returns when the certificate in `cert_file` expires, in wall-clock ms. Returns undefined if the file cannot be read; the connection to
 * etcd reports that error.
 */
function certificateEndMs(settings: EtcdSettings): number | undefined {
  try {
    return Date.parse(new X509Certificate(pemOf(settings, 'certFile') ?? '').validTo)
  } catch {
    return undefined
  }
}

export function certificateSeconds(settings: EtcdSettings | undefined, clock: Clock): number | undefined {
  const end = settings && certificateEndMs(settings)
  return end === undefined ? undefined : (end - clock.nowMs()) / 1000
}

const hourMs = 3_600_000
const warnedMs = 14 * 24 * hourMs

/**
 * Warns before the etcd client certificate expires: nothing renews it, and without it a server loses its store. Each check rereads the
 * file, which may be replaced at any time.
 */
function warnBeforeEnd(settings: EtcdSettings, { logger, clock }: Pick<EngineOptions, 'logger' | 'clock'>): void {
  const end = certificateEndMs(settings) ?? Infinity
  const leftMs = end - clock.nowMs()
  const isDue = leftMs <= warnedMs
  if (isDue) {
    logger.warn(
      { end: new Date(end).toISOString() },
      `the certificate for etcd ${leftMs > 0 ? 'expires soon' : 'has expired'} (store.etcd.cert_file): replace it`,
    )
  }
  clock.after(isDue ? 24 * hourMs : hourMs, () => warnBeforeEnd(settings, { logger, clock }))
}

const fileKeys = { caFile: 'ca_file', certFile: 'cert_file', keyFile: 'key_file' } as const

function pemOf(settings: EtcdSettings, file: keyof typeof fileKeys): string | undefined {
  const path = settings[file]
  if (path === undefined) return undefined
  const refuse = (why: string, cause?: unknown) => new MeshError('invalid', `store.etcd.${fileKeys[file]}: ${why}`, { cause })
  let text: string
  try {
    text = readFileSync(path, 'utf8')
  } catch (error) {
    throw refuse(`${messageOf(error)}; the user of the agent must be able to read it`, error)
  }
  if (!text.includes('-----BEGIN ')) throw refuse(`${path} is not a PEM file`)
  return text
}
