/** Suggests the known key that was probably meant by an unknown key of a configuration file. */
import * as z from 'zod'
import { nearName } from '../../lib/text/near-name.ts'
import { fileKeys, memberOf } from './split-unsupported.ts'

/**
 * Returns a hint to append to the error, or '' if no known key is within two edits. `path` is spelled as in the file, such as `ports.htp`.
 */
export function nearKeyHint(path: string, schemas: readonly z.ZodObject[]): string {
  const names = path.replaceAll(/\[\d+\]/g, '').split('.')
  const key = names.pop() ?? ''
  const known = names
    .reduce((blocks, name) => blocks.flatMap(each => objectIn(memberOf(each, name)) ?? []), schemas)
    .flatMap(each => fileKeys(each))
  const near = nearName(key, known)
  return near === undefined ? '' : `; did you mean ${near}?`
}

/** Returns the object schema of a block, or of the elements of a list of blocks. */
function objectIn(schema: z.core.$ZodType | undefined): z.ZodObject | undefined {
  if (schema === undefined || schema instanceof z.ZodObject) return schema
  const { innerType, element } = schema._zod.def as { innerType?: z.core.$ZodType; element?: z.core.$ZodType }
  return objectIn(innerType ?? element)
}
