/** The keys that turn the web UI on, and say where it is served. */
import * as z from 'zod'

const contentPath = z
  .string()
  .regex(
    /^(?:\/?(?!(?:v\d+|debug)(?:\/|$))[\w-]+(?:\/[\w-]+)*\/?)?$/,
    'must be a path of letters, digits, - and _ outside of /v1/ and /debug/',
  )

export const uiKeys = {
  uiConfig: z.object({ enabled: z.boolean().optional(), contentPath: contentPath.optional() }).prefault({}),
  /** Deprecated aliases of `ui_config.enabled` and `ui_config.content_path`. */
  ui: z.boolean().optional(),
  uiContentPath: contentPath.optional(),
}

/** Returns the UI's path with a slash at both ends, or undefined if the UI is off. */
export function uiPathOf({ uiConfig, ui, uiContentPath, dev }: z.infer<z.ZodObject<typeof uiKeys>> & { dev: boolean }): string | undefined {
  if (!(uiConfig.enabled ?? ui ?? dev)) return undefined
  return `/${uiConfig.contentPath || uiContentPath || 'ui'}/`.replaceAll('//', '/')
}
