/** A config entry as a file has it, before it is decoded. Its kind decides which of its YAML values are text. */
import * as z from 'zod'
import { MeshError } from '../../lib/errors.ts'
import { isObject } from '../../lib/shape.ts'
import { field } from '../../lib/text/field.ts'
import { auditMeta } from '../authorization/intention-sources.ts'
import { configEntryKinds, isConfigEntryKind } from '../config/config-entry.ts'

export const EntryDocument = z.record(z.string(), z.unknown()).meta({ schemaOf })

function schemaOf(entry: unknown): z.ZodType | undefined {
  if (!isObject(entry)) return undefined
  const kind = field(entry, 'kind')
  if (typeof kind !== 'string' || !isConfigEntryKind(kind)) return undefined
  // Releases up to 0.6.0 stored this as "1", which has no effect. Reading it as "true" would admit the callers that the entry denies.
  if ([field(entry, 'meta')].flat().some(meta => isObject(meta) && meta[auditMeta] === true))
    throw new MeshError('invalid', `${auditMeta}: true has no quotes. To let denied callers through, write "true"; otherwise remove it`)
  return configEntryKinds[kind]
}
