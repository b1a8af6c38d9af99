/**
 * A UDP check: sends an empty datagram and passes when it is answered, or when no refusal arrives within the timeout, because most services
 * do not answer it. It is critical when the host reports that the port is closed.
 */
import dgram from 'node:dgram'
import { messageOf } from '../lib/errors.ts'
import type { CheckDefinition } from '../mesh/catalog/check.ts'
import { permittedHost } from './confinement.ts'
import { parseAddress, withDeadline } from './connect.ts'
import { failure, type Outcome } from './poll.ts'

export async function checkUdp(definition: CheckDefinition, stop: AbortSignal): Promise<Outcome> {
  const { udp: address = '' } = definition
  const target = parseAddress(address)
  if (!target) return { status: 'critical', output: `dial udp: address ${address}: missing port in address` }
  return withDeadline(definition, stop, over =>
    permittedHost(definition, target.host, over).then(
      host => ask(address, { ...target, host }, over),
      (error: unknown) => failure(`dial udp ${address}: ${messageOf(error)}`, error),
    ),
  )
}

function ask(address: string, target: { host: string; port: number }, over: AbortSignal): Promise<Outcome> {
  return new Promise(resolve => {
    const socket = dgram.createSocket(target.host.includes(':') ? 'udp6' : 'udp4')
    let isSent = false
    let isOver = false
    const end = (outcome: Outcome) => {
      if (isOver) return
      isOver = true
      over.removeEventListener('abort', onOver)
      socket.close()
      resolve(outcome)
    }
    const fail = (cause: string, error?: unknown) => end(failure(`read udp ${address}: ${cause}`, error))
    const pass = () => end({ status: 'passing', output: `UDP connect ${address}: Success` })
    // A timeout passes the check only if the datagram was sent. Otherwise the host name may not even have been resolved.
    const onOver = () => (isSent ? pass() : fail('i/o timeout'))
    over.addEventListener('abort', onOver, { once: true })
    socket.on('error', (error: NodeJS.ErrnoException) =>
      fail(error.code === 'ECONNREFUSED' ? 'connection refused' : messageOf(error), error),
    )
    socket.once('message', pass)
    socket.once('connect', () => {
      isSent = true
      socket.send('')
    })
    // Pass no callback: it would receive the error of a failed lookup, which should be an `error` event like the others.
    socket.connect(target.port, target.host)
  })
}
