/**
 * An Envoy that refuses a listener keeps the former one, with the former intentions. So the listener is sent again without what only the Envoy can check: the format
 * and the file of its access log, and the operator's own JSON.
 */
import type { Logger } from '../../lib/log.ts'
import { refusedText } from '../../mesh/envoy/own-json.ts'
import type { Self } from '../../mesh/snapshot.ts'

export class RefusedSettings {
  readonly #logger: Logger
  /** The settings for access logs, as text. */
  #logs: string | undefined
  #publicListener: string | undefined
  /** The `envoy_public_listener_json` that the Envoy has; undefined for the usual listener. Until its first answer that is not known, so the port is closed. */
  #accepted: string | undefined = refusedText
  #usable: { of: Self; self: Self } | undefined

  constructor(logger: Logger) {
    this.#logger = logger
  }

  /** `self` without what was refused. The same object until either changes. */
  usable(self: Self): Self {
    const lacksLogs = self.accessLogs !== undefined && JSON.stringify(self.accessLogs) === this.#logs
    const lacksListener = this.#publicListener !== undefined && self.envoy?.publicListenerJson === this.#publicListener
    if (!lacksLogs && !lacksListener) return self
    const envoy = lacksListener ? { ...self.envoy, publicListenerJson: this.#accepted } : self.envoy
    if (this.#usable?.of !== self) this.#usable = { of: self, self: { ...self, envoy, ...(lacksLogs && { accessLogs: undefined }) } }
    return this.#usable.self
  }

  /** Takes the answer to listeners, which were made from `self`. Returns true if they have to be sent again. */
  answered(self: Self, error: string | undefined): boolean {
    const { accessLogs, envoy } = this.usable(self)
    const text = envoy?.publicListenerJson
    if (text && error?.includes(`${nameIn(text)}: `)) {
      if (text === this.#accepted) this.#accepted = refusedText
      this.#publicListener = self.envoy!.publicListenerJson
      const result = this.#accepted === refusedText ? 'its port is closed' : 'it keeps its former listener, with the present intentions'
      return this.#leftOut(`this Envoy has refused its envoy_public_listener_json; until that changes, ${result}`)
    }
    this.#accepted = text
    if (error === undefined || accessLogs === undefined || /^[^\n]*(?:cannot bind|duplicate address)[^\n]*\n?$/.test(error)) return false
    this.#logs = JSON.stringify(accessLogs)
    return this.#leftOut('this Envoy gets no access log until AccessLogs changes or it connects again, because it has refused a listener')
  }

  #leftOut(text: string): true {
    this.#usable = undefined
    this.#logger.warn(text)
    return true
  }
}

/** No listener has the name that this returns for a text which cannot be read. */
function nameIn(text: string): string {
  try {
    return String((JSON.parse(text) as { name?: unknown }).name)
  } catch {
    return '\0'
  }
}
