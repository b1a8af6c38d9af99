/** Escapes untrusted text for logs and terminals, so that it cannot end a line, send a control sequence, or change the direction of writing. */

const invisible = /[\p{Cc}\p{Cf}\p{Cs}\p{Zl}\p{Zp}]/gu

/** Writes control and format characters as `\uXXXX`. Compact JSON stays valid and keeps its value. */
export function visible(text: string): string {
  return text.replace(invisible, found => found.replace(/[^]/g, unit => `\\u${unit.charCodeAt(0).toString(16).padStart(4, '0')}`))
}

/** Like `visible`, for output of several lines: keeps line ends, tabs, and the joiners within words and emoji. */
export function visibleLines(text: string): string {
  return text.replace(/(?!\r?\n|\t)[\p{Cc}\p{Bidi_Control}]/gu, visible)
}

/** Like `visible`, with quotes and backslashes escaped: the inside of a JSON string. */
export function escaped(text: string): string {
  return visible(JSON.stringify(text).slice(1, -1))
}
