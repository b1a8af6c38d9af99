/** Clients that stop sending, and all that they get before their connection ends. */
export const slowClients: [name: string, sent: string, answer: RegExp][] = [
  ['a slow head', 'GET / HTTP/1.1\r\nHo', /^HTTP\/1.1 408 .*connection: close\r\n\r\nrequest timeout$/s],
  ['an idle connection just ends', '', /^$/],
  ['a slow body', 'POST / HTTP/1.1\r\nHost: api\r\nContent-Length: 5\r\n\r\nab', /^HTTP\/1.1 408 /],
]
