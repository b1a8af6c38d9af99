/** Helpers for the schemas of keys that are accepted without effect, by all agents or by those of one role. */
import * as z from 'zod'

/** An agent's role in its cluster: a server holds the data, and a client queries the servers. */
export type Role = 'server' | 'client'

/** Metadata of a key. Each string is the reason, shown in a warning, why the key has no effect. An empty string suppresses the warning. */
export interface KeyNotes {
  /** The reason for both roles. */
  note?: string
  /** Overrides `note` on a server. */
  server?: string
  /** Overrides `note` on a client. */
  client?: string
  /** A value that causes no warning, because it asks for what the agent does anyway. */
  always?: unknown
}

export const noted = <Schema extends z.ZodType>(schema: Schema, note: string, always?: unknown, byRole: Pick<KeyNotes, Role> = {}) =>
  schema.optional().meta({ note, ...byRole, ...(always !== undefined && { always }) })

/** A key that only servers use. */
export const ofServers = <Schema extends z.ZodType>(schema: Schema, client = 'the servers decide about it', always?: unknown): Schema =>
  schema.meta({ client, ...(always !== undefined && { always }) })

/** A key that only clients use. */
export const ofClients = <Schema extends z.ZodType>(schema: Schema, server: string, always?: unknown): Schema =>
  schema.meta({ server, ...(always !== undefined && { always }) })

/** An object schema whose members are all optional. */
export const block = <Shape extends z.core.$ZodLooseShape>(shape: Shape) => {
  const members = Object.fromEntries(Object.entries(shape).map(([key, schema]) => [key, z.optional(schema)]))
  return z.object(members as { [Key in keyof Shape]: z.ZodOptional<Shape[Key]> })
}
