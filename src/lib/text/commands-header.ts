/**
 * The response header with the commands of a text that is not in JSON: an error's message, or the header X-Isthmus-Note. Other responses
 * have it empty, which tells a client that the agent lists its commands.
 */

const name = 'X-Isthmus-Commands'
/** By default, nginx buffers only 4 KiB for all response headers. */
const maxLength = 2000

export const noCommandsHeader = { [name]: '' }

/** Commas separate the commands, and spaces their percent-encoded words. A list that is too long is left out. */
export function commandsHeader(commands: string[][] | undefined): Record<string, string> {
  // Lone surrogates cannot be encoded.
  const value = commands?.map(words => words.map(word => encodeURIComponent(word.replaceAll(/\p{Cs}/gu, '?'))).join(' ')).join(',')
  return value && value.length <= maxLength ? { [name]: value } : {}
}

export function readCommandsHeader(headers: Record<string, string | string[] | undefined>): string[][] | undefined {
  const value = headers[name.toLowerCase()]?.toString()
  return value === '' ? [] : value?.split(',').map(command => command.split(' ').map(decodeURIComponent))
}
