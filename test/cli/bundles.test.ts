// The bundles of the program. A process keeps the text of its bundle in memory, and one careless import pulls in the rest.
import { readFileSync } from 'node:fs'
import { dirname, join } from 'node:path'
import t from 'tap'
import { cliPath } from '../support/processes.ts'

const sourcesOf = (bundle: string) =>
  (JSON.parse(readFileSync(join(dirname(cliPath), 'program', `${bundle}.cjs.map`), 'utf8')) as { sources: string[] }).sources

const unwanted = {
  commands: /agent\/server-agent|proxy\/proxy-base|grpc-js/,
  proxy: /src\/agent\/agent\.ts|commands\/catalog\/kv|grpc-js|lmdb/,
  server: /proxy\/proxy-base|commands\/up\/up/,
  supervisor: /commander|pino|api-client|commands\/up\/(?:up|host)\.ts/,
  agent: /zod\/v4\/locales\/de/,
}

for (const [bundle, pattern] of Object.entries(unwanted)) {
  const sources = sourcesOf(bundle)
  t.ok(sources.some(each => each.endsWith('main.ts')))
  t.same(
    sources.filter(each => pattern.test(each)),
    [],
    `${bundle} leaves out what it never runs`,
  )
}
