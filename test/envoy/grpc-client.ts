// A gRPC client without a proxy. For each line "TARGET METHOD" of its input it makes a call, and prints the answer or the status.
import { createInterface } from 'node:readline'
import { Client, credentials } from '@grpc/grpc-js'
import { register, XdsChannelCredentials } from '@grpc/grpc-js-xds'

register()
const channels = new Map<string, Client>()
for await (const line of createInterface(process.stdin)) {
  const [target, method] = line.split(' ') as [string, string]
  if (!channels.has(target)) channels.set(target, new Client(target, new XdsChannelCredentials(credentials.createInsecure())))
  const answer = await new Promise<string>(resolve =>
    channels.get(target)!.makeUnaryRequest(
      method,
      text => Buffer.from(text),
      String,
      '',
      { deadline: Date.now() + 10_000 },
      (error, text) => {
        if (error) process.stderr.write(`${error.message}\n`)
        resolve(error ? `status ${error.code}` : text!)
      },
    ),
  )
  process.stdout.write(`${answer}\n`)
}
process.exit(0)
