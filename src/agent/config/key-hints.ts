/** For an unknown key of a configuration file: the known key that was probably meant. */
import * as z from 'zod'
import { nearName } from '../../lib/text/near-name.ts'
import { fileKeys, memberOf } from './split-unsupported.ts'

/** `path` as in the file, such as `ports.htp`. The text is appended to the error; empty if no known key is within two edits. */
export function nearKeyHint(path: string, schemas: readonly z.ZodObject[]): string {
  const names = path.replaceAll(/\[\d+\]/g, '').split('.')
  const key = names.pop() ?? ''
  const known = names
    .reduce((blocks, name) => blocks.flatMap(each => objectIn(memberOf(each, name)) ?? []), schemas)
    .flatMap(each => fileKeys(each))
  const near = nearName(key, known)
  return near === undefined ? '' : `; did you mean ${near}?`
}

/** Of a block or of a list of blocks. */
function objectIn(schema: z.core.$ZodType | undefined): z.ZodObject | undefined {
  if (schema === undefined || schema instanceof z.ZodObject) return schema
  const { innerType, element } = schema._zod.def as { innerType?: z.core.$ZodType; element?: z.core.$ZodType }
  return objectIn(innerType ?? element)
}
