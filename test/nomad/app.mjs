// Responds with its name and its caller. /call/PORT returns the response of that upstream.
import { createServer, get } from 'node:http'

const [name, host, port] = process.argv.slice(2)
createServer(({ url, headers }, response) => {
  if (!url.startsWith('/call/'))
    return void response.end(`${name} saw ${/URI=[^;,]*?\/dc\/([^;,]+)/.exec(headers['x-forwarded-client-cert'])?.[1]}`)
  get(`http://127.0.0.1:${url.slice('/call/'.length)}`, answer => answer.pipe(response.writeHead(answer.statusCode))).on('error', error =>
    response.writeHead(502).end(error.message),
  )
}).listen(Number(port), host)
