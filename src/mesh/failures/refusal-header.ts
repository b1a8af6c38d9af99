/** The response header in which a proxy says, in fields, why it has refused a request. The body and `x-isthmus-deny` say it in words. */

export const refusalHeader = 'x-isthmus-refusal'

export interface RefusalFields {
  /** `default` is a denial without an intention. */
  reason: 'intention' | 'default' | 'malformed-path' | 'rate-limited'
  rule?: string
  permission?: number | undefined
  /** True if the intention needs a token that the request lacks. */
  unproven?: boolean | undefined
}

/** Returns the header as a list of response fields: its name, then its value, which has the form of a URL's query. */
export function refusalFields(fields: RefusalFields): [string, string] {
  const given = Object.entries(fields).filter(([, value]) => value !== undefined && value !== '' && value !== false)
  return [refusalHeader, new URLSearchParams(given.map(([name, value]): [string, string] => [name, String(value)])).toString()]
}

/** The value comes from the next hop, so `reason` can be any text. */
export function readRefusal(value: string): Omit<RefusalFields, 'reason'> & { reason: string; rule: string } {
  const fields = new URLSearchParams(value)
  const permission = fields.get('permission') ?? ''
  return {
    reason: fields.get('reason') ?? '',
    rule: fields.get('rule')?.slice(0, 512) ?? '',
    ...(/^\d+$/.test(permission) ? { permission: Number(permission) } : { unproven: fields.has('unproven') }),
  }
}
