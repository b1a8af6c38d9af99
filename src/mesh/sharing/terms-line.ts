/** Formats the terms of a share on one line, such as `GET /v1; 100/s; until 2030-01-01T00:00:00Z`. Empty parts are left out. */
export function termsLine(requests: string, quota: string, expiresAt?: string): string {
  return [requests, quota, expiresAt && `until ${expiresAt}`].filter(Boolean).join('; ')
}
