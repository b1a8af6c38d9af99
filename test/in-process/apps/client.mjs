// Calls the other apps with each client library, and prints a line for each call. It knows nothing of the mesh. Its argument is JSON: the hosts of each app.
import { once } from 'node:events'
import grpc from '@grpc/grpc-js'
import axios from 'axios'
import got from 'got'
import { Pool, request } from 'undici'
import { WebSocket } from 'ws'
import { greeter } from './greeter.mjs'

const hosts = JSON.parse(process.argv[2])
const isLocal = hosts.express[1].includes('.virtual.consul')
const text = 'ünïcode '.repeat(50_000)
const post = { method: 'POST', headers: { 'content-type': 'application/json' }, body: JSON.stringify({ text }) }
const clients = {
  fetch: async origin => (await fetch(`${origin}/echo`, post)).json(),
  undici: async origin => (await request(`${origin}/echo`, post)).body.json(),
  'a pool of undici': async origin => (await new Pool(origin).request({ path: '/echo', ...post })).body.json(),
  axios: async origin => (await axios.post(`${origin}/echo`, { text }, { proxy: false })).data,
  got: origin => got.post(`${origin}/echo`, { json: { text }, timeout: { lookup: 20_000, connect: 20_000, socket: 20_000 } }).json(),
}

for (const name of ['express', 'fastify', 'nest']) {
  for (const [client, call] of Object.entries(clients)) {
    const answers = await Promise.all(hosts[name].map(host => call(`http://${host}`)))
    console.log(
      `${client} to ${name}: ${answers.every(each => each.app === name && (each.from === '127.0.0.1') === isLocal && each.text === text)}`,
    )
  }
}

for (const host of hosts.express) {
  const socket = new WebSocket(`ws://${host}/`)
  await once(socket, 'open')
  socket.send(text)
  const [echoed] = await once(socket, 'message')
  socket.close(4000)
  console.log(`ws to express: ${String(echoed) === text && (await once(socket, 'close'))[0] === 4000}`)
}

for (const host of hosts.grpc) {
  const client = new (grpc.makeGenericClientConstructor(greeter, 'Greeter'))(host, grpc.credentials.createInsecure())
  const greeting = await new Promise(resolve => client.greet('you', (error, answer) => resolve(answer ?? error.message)))
  const chat = client.chat()
  for (let i = 0; i < 5; i++) chat.write(text)
  console.log(`grpc-js to grpc: ${greeting === 'hello you' && (await chat.end().toArray()).join('') === text.repeat(5)}`)
}

console.log('done')
// The test reads the metrics of the mesh before it lets this process end.
await once(process.stdin.resume(), 'end')
