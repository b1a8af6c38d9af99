/** Parses the URL of a webhook without throwing, because Node's error would contain the secret URL. */

/** Returns undefined unless the text is one http or https URL, with optional white space around it. */
export function hookUrl(text: string): URL | undefined {
  const trimmed = text.trim()
  return /^https?:\/\/\S+$/i.test(trimmed) && URL.canParse(trimmed) ? new URL(trimmed) : undefined
}
