// The gRPC client frees its channel when it is closed.
import { setImmediate as nextTurn } from 'node:timers/promises'
import { connectivityState, credentials } from '@grpc/grpc-js'
import t from 'tap'
import { GrpcClient } from '../../../src/wire/grpc/grpc-client.ts'
import { freePorts } from '../../support/free-ports.ts'
import { eventually } from '../../support/until.ts'

t.test('a client that is closed while it waits for a server stays closed', async t => {
  const [port] = await freePorts(1)
  const client = new GrpcClient({ address: `127.0.0.1:${port}` }, credentials.createInsecure(), {})
  const state = () => client.getChannel().getConnectivityState(false)
  const results: (string | undefined)[] = []
  client.waitForReady(Infinity, error => results.push(error?.message))
  await eventually(() => state() === connectivityState.TRANSIENT_FAILURE)
  client.close()
  await nextTurn()
  t.equal(state(), connectivityState.SHUTDOWN)
  t.strictSame(results, ['the channel is closed'])
})
