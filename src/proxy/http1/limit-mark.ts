/**
 * The header by which a proxy marks its own 503 for a limit, so that a caller does not fail over from a target that only protects itself.
 * A sidecar removes it from the responses of its app, and a caller accepts it only from an isthmus proxy.
 */
export const limitHeader = 'x-isthmus-overloaded'

/** The header as a list of response fields: its name, then its value. */
export const limitFields: readonly string[] = [limitHeader, 'true']
