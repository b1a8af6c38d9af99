/**
 * ALPN protocol for HTTP/2 between isthmus proxies. It equals `h2`, except that the server may report an unreachable app
 * (http1/app-unreached.ts).
 */
export const isthmusHttp2 = 'isthmus-h2/1'
