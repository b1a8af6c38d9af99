/** Reads the text of a key set from a file or a server, within limits of size and time. Errors never quote what was read. */
import { constants } from 'node:fs'
import { open } from 'node:fs/promises'
import type { IncomingMessage } from 'node:http'
import { urlToHttpOptions } from 'node:url'
import { httpAgent, ownRequest } from '../../lib/dial/http-agent.ts'
import { MeshError } from '../../lib/errors.ts'
import { readLimited } from '../../lib/net/read-limited.ts'
import type { KeySource, RemoteKeys, TrustedCa } from '../../mesh/config/key-source.ts'

export const maxKeySetBytes = 1024 * 1024

export async function readKeySet({ file = '', remote }: KeySource, signal: AbortSignal): Promise<string> {
  // `TextDecoder` removes a byte-order mark.
  return new TextDecoder().decode(remote ? await fetchKeySet(remote, signal) : await readSmallFile(file))
}

async function readSmallFile(path: string): Promise<Buffer> {
  // Without O_NONBLOCK, opening a named pipe would wait for a writer.
  const file = await open(path, constants.O_RDONLY | constants.O_NONBLOCK)
  try {
    const stats = await file.stat()
    if (!stats.isFile()) throw new MeshError('invalid', `${path} is not a regular file`)
    if (stats.size > maxKeySetBytes) throw new MeshError('invalid', `${path} is larger than ${maxKeySetBytes} bytes`)
    const { buffer, bytesRead } = await file.read(Buffer.alloc(stats.size), 0, stats.size, 0)
    return buffer.subarray(0, bytesRead)
  } finally {
    await file.close()
  }
}

async function fetchKeySet({ uri, timeoutMs, trustedCa }: RemoteKeys, signal: AbortSignal): Promise<Buffer> {
  if (!/^https?:\/\//i.test(uri) || !URL.canParse(uri)) throw new MeshError('invalid', 'the URI is not a valid http or https address')
  const url = new URL(uri)
  const isTls = url.protocol === 'https:'
  const agent = httpAgent(isTls, isTls && trustedCa ? { ca: await readCa(trustedCa) } : {})
  const headers = { accept: 'application/jwk-set+json, application/json, */*', 'accept-encoding': 'identity', 'user-agent': 'isthmus' }
  let timer: NodeJS.Timeout | undefined
  try {
    return await new Promise((resolve, reject) => {
      timer = setTimeout(() => reject(new MeshError('unavailable', `no complete response within ${timeoutMs} ms`)), timeoutMs).unref()
      ownRequest({ ...urlToHttpOptions(url), agent, headers, signal }, response => void bodyOf(response).then(resolve, reject))
        .on('socket', socket => socket.unref())
        .on('error', reject)
        .end()
    })
  } finally {
    clearTimeout(timer)
    agent.destroy()
  }
}

async function bodyOf(response: IncomingMessage): Promise<Buffer> {
  const { statusCode = 0 } = response
  if (statusCode !== 200) {
    const hint = statusCode >= 300 && statusCode < 400 ? '; redirects are not followed, so set URI to the final address' : ''
    throw new MeshError('unavailable', `the server answered with status ${statusCode}${hint}`)
  }
  const tooLarge = () => new MeshError('invalid', `the response is larger than ${maxKeySetBytes} bytes`)
  return readLimited(response, maxKeySetBytes, { tooLarge })
}

/** Reads the CA certificates. It is called for each fetch, so that a renewed file takes effect. */
async function readCa({ file, variable, pem }: TrustedCa): Promise<string> {
  const text = file ? (await readSmallFile(file)).toString() : variable ? process.env[variable] : pem
  if (!text?.includes('-----BEGIN ')) throw new MeshError('invalid', 'TrustedCA has no certificate in PEM')
  return text
}
