/** Returns undefined for text that is not JSON. The parser's error is dropped, because it quotes the text, which may be secret. */
export function tryParseJson(text: string | Buffer): unknown {
  try {
    return JSON.parse(text.toString())
  } catch {
    return undefined
  }
}
