/**
 * An Envoy that rejects a listener keeps the previous one, with its outdated intentions. This class lets the listener be sent again without
 * the settings that only the Envoy can validate: the format and file of its access log, and the operator's own JSON. An access log in a
 * directory that this host does not allow is never sent, nor is the source address `host`.
 */
import { accessLogDirectories, accessLogVariable, isAllowedLogPath } from '../../../lib/output/access-log-directories.ts'
import type { Logger } from '../../../lib/log.ts'
import { refusedText } from '../../../mesh/envoy/escape-hatches.ts'
import type { Self } from '../../../mesh/snapshot/snapshot.ts'
import { usesHostSource, withoutHostSource } from '../../../mesh/snapshot/without-host-source.ts'
import { envoyHostSourceNote } from '../../../mesh/config/envoy-limits.ts'

export class RefusedSettings {
  readonly #logger: Logger
  readonly #directories: readonly string[]
  /** The path of the access log, while this host does not allow it. */
  #forbiddenPath: string | undefined
  /** The rejected access log settings, as JSON. */
  #logs: string | undefined
  #publicListener: string | undefined
  /**
   * The `envoy_public_listener_json` that the Envoy has accepted; undefined for the generated listener. Before the first ACK it is unknown
   * what the Envoy has, so the initial value is `refusedText`, which closes the port.
   */
  #accepted: string | undefined = refusedText
  #usable: { of: Self; self: Self } | undefined

  constructor(logger: Logger, env: NodeJS.ProcessEnv = process.env) {
    this.#logger = logger
    this.#directories = accessLogDirectories(env)
  }

  /** Returns `self` without the rejected settings. The result is the same object until `self` or the rejections change. */
  usable(self: Self): Self {
    const lacksLogs = this.#isLogForbidden(self) || (self.accessLogs !== undefined && JSON.stringify(self.accessLogs) === this.#logs)
    const lacksListener = this.#publicListener !== undefined && self.envoy?.publicListenerJson === this.#publicListener
    const lacksApp = usesHostSource(self)
    if (!lacksLogs && !lacksListener && !lacksApp) return self
    if (this.#usable?.of === self) return this.#usable.self
    if (lacksApp) this.#logger.error(envoyHostSourceNote)
    const envoy = lacksListener ? { ...self.envoy, publicListenerJson: this.#accepted } : self.envoy
    this.#usable = { of: self, self: withoutHostSource({ ...self, envoy, ...(lacksLogs && { accessLogs: undefined }) }) }
    return this.#usable.self
  }

  /** Handles the ACK or NACK of the listeners that were built from `self`. Returns true if they must be sent again. */
  answered(self: Self, error: string | undefined): boolean {
    const { accessLogs, envoy } = this.usable(self)
    const text = envoy?.publicListenerJson
    if (text && error?.includes(`${nameIn(text)}: `)) {
      if (text === this.#accepted) this.#accepted = refusedText
      this.#publicListener = self.envoy!.publicListenerJson
      const result = this.#accepted === refusedText ? 'its port is closed' : 'it keeps its previous listener, with the current intentions'
      return this.#leftOut(`this Envoy has refused its envoy_public_listener_json; until that changes, ${result}`)
    }
    this.#accepted = text
    if (error === undefined || accessLogs === undefined || /^[^\n]*(?:cannot bind|duplicate address)[^\n]*\n?$/.test(error)) return false
    this.#logs = JSON.stringify(accessLogs)
    return this.#leftOut('this Envoy gets no access log until AccessLogs changes or it connects again, because it has refused a listener')
  }

  /** Whether the access log's path is outside the allowed directories. Each such path is logged once. */
  #isLogForbidden({ accessLogs }: Self): boolean {
    const file = accessLogs?.type === 'file' ? (accessLogs.path ?? '') : undefined
    const path = file === undefined || isAllowedLogPath(file, this.#directories) ? undefined : file
    if (path !== undefined && path !== this.#forbiddenPath) {
      const places = this.#directories.join(', ') || 'no directory'
      const next = `change Path to a file there that is no link, or start the agent with ${accessLogVariable}=DIRECTORY`
      this.#logger.error({ path }, `this Envoy gets no access log: this host allows access logs in ${places}; ${next}`)
    }
    this.#forbiddenPath = path
    return path !== undefined
  }

  #leftOut(text: string): true {
    this.#usable = undefined
    this.#logger.warn(text)
    return true
  }
}

/** Returns the listener name in an operator's JSON. For invalid JSON, returns a name that no listener has. */
function nameIn(text: string): string {
  try {
    return String((JSON.parse(text) as { name?: unknown }).name)
  } catch {
    return '\0'
  }
}
