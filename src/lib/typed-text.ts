/**
 * Gives each text field the text that its author typed. YAML reads `00420`, `1.10` and `true` as numbers and a boolean, which lose their
 * spelling. Only a schema knows whether that was meant, so a reader keeps both readings until it has one.
 */
import * as z from 'zod'
import { isObject, memberSchemas, metaOf, unwrapped } from './shape.ts'
import { fold } from './text/field.ts'

/** Two readings of one document, with the same keys and lists. */
export interface Readings {
  /** Scalars have the types that their spelling implies. */
  value: unknown
  /** Every scalar but null is a string, as it was typed. */
  texts: unknown
}

/** Returns `value`, with the typed text wherever one of the schemas expects text. Values without a schema keep their types. */
export function withTypedText({ value, texts }: Readings, ...schemas: z.core.$ZodType[]): unknown {
  return schemas.reduce((each, schema) => convert(schema, each, texts), value)
}

function convert(given: z.core.$ZodType | undefined, value: unknown, texts: unknown): unknown {
  const chosen = given && (metaOf(given).schemaOf?.(value) ?? given)
  if (chosen === undefined || value === null) return value
  const schema = unwrapped(chosen)
  // Like `decode`, accept a single value for a list, and a list of maps for a map.
  const element = schema instanceof z.ZodArray ? schema.def.element : undefined
  if (Array.isArray(value)) return value.map((each, i) => convert(element ?? schema, each, (texts as unknown[])[i]))
  if (element) return convert(element, value, texts)
  if (!isObject(texts)) return isText(schema) ? texts : value
  const members = schema instanceof z.ZodObject ? memberSchemas(schema) : undefined
  const schemaAt = (key: string) => (schema instanceof z.ZodRecord ? schema.def.valueType : members?.get(fold(key)))
  return Object.fromEntries(Object.entries(value as object).map(([key, each]) => [key, convert(schemaAt(key), each, texts[key])]))
}

function isText(schema: z.core.$ZodType): boolean {
  return schema instanceof z.ZodString || schema instanceof z.ZodEnum || (schema instanceof z.ZodUnion && schema.options.some(isText))
}
