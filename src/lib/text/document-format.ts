/** The languages of configuration files. */

export type ConfigFormat = 'hcl' | 'json' | 'yaml'

/** Guesses the format of a file without a known extension, such as the temporary file of a template engine. */
export function formatOf(text: string): ConfigFormat {
  if (text.trimStart().startsWith('{')) return 'json'
  return looksLikeHcl(text) ? 'hcl' : 'yaml'
}

/** True if the file begins with a statement of HCL (`key = value`, `block {` or `block "label" {`) or a comment that YAML does not have. */
function looksLikeHcl(text: string): boolean {
  const first = text
    .split('\n')
    .map(line => line.trim())
    .find(line => line !== '' && !line.startsWith('#'))
  return first !== undefined && /^(?:\/\/|\/\*|"?[A-Za-z_][\w-]*"?\s*(?:=|(?:"[^"]*"\s*)*\{))/.test(first)
}
