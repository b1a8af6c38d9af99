/** Converts TLS versions and cipher suites from the names in Consul's config entries to OpenSSL's names. */

/** TLS 1.0 and 1.1 are not supported, and are treated as 1.2. */
export function tlsVersion(given: string, unset: 'TLSv1.2' | 'TLSv1.3'): 'TLSv1.2' | 'TLSv1.3' {
  return given === '' || given === 'TLS_AUTO' ? unset : given === 'TLSv1_3' ? 'TLSv1.3' : 'TLSv1.2'
}

export function versionProblem(given: string | undefined): string | undefined {
  if (!given || /^(?:TLS_AUTO|TLSv1_[0-3])$/.test(given)) return undefined
  return `no matching TLS version found for ${given}, please specify one of [TLS_AUTO, TLSv1_0, TLSv1_1, TLSv1_2, TLSv1_3]`
}

/** Returns OpenSSL's name of a cipher suite, or undefined if `name` is not a known TLS 1.2 suite. */
export function opensslCipher(name: string): string | undefined {
  const [, exchange, cipher] =
    /^TLS_(ECDHE_ECDSA|ECDHE_RSA|RSA)_WITH_(AES_128_GCM_SHA256|AES_256_GCM_SHA384|AES_(?:128|256)_CBC_SHA|CHACHA20_POLY1305_SHA256)$/.exec(
      name,
    ) ?? []
  if (exchange === undefined || cipher === undefined) return undefined
  const short = cipher.replace('AES_', 'AES').replace('_CBC', '').replace('POLY1305_SHA256', 'POLY1305')
  return (exchange === 'RSA' ? short : `${exchange}_${short}`).replaceAll('_', '-')
}
