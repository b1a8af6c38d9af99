/** The parts that the benchmark shares with its processes of customers. */
import { get } from 'node:http'

/** Starts a customer if there is a token. Otherwise, that customer calls the vendor. */
export interface Order {
  id: number
  number: number
  token?: string | undefined
}

/** Makes one call over a new connection. */
export function answers(port: number, host = '127.0.0.1'): Promise<boolean> {
  return new Promise(resolve => {
    const options = { host, port, agent: false, signal: AbortSignal.timeout(60_000) }
    get(options, response => resolve(response.resume().statusCode === 200)).on('error', () => resolve(false))
  })
}
