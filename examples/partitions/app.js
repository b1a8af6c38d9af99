// An app that answers with the text that it was started with.
import { createServer } from 'node:http'

const [port, text] = process.argv.slice(2)
createServer((_request, response) => response.end(`${text}\n`)).listen(Number(port), '127.0.0.1')
