/** Real servers that each say which resource a path leads to. All serve one tree, in which a file contains its own path. */
import { mkdirSync, writeFileSync } from 'node:fs'
import { Agent, get } from 'node:http'
import { join } from 'node:path'
import { unescape } from 'node:querystring'
import { text } from 'node:stream/consumers'
import type { Test } from 'tap'
import { which } from '../../bench/machine/programs.ts'
import { listening } from '../../bench/path/listening.ts'
import { freePorts } from '../support/free-ports.ts'
import { buildGoProgram, loudly } from '../support/go-program.ts'
import { start } from '../support/processes.ts'
import { temporaryDirectory } from '../support/temporary-directory.ts'

export const folders = ['inbox', 'private', 'public']
export const files = ['a.txt', 'b.key']

/** Returns the path of the resource that a server responds with; undefined if it responds with none. */
export type Reader = (path: string) => Promise<string | undefined>

/** Every folder contains all folders and files, so that most paths that escape a rule end at a file. */
function writeTree(root: string, folder: string, depth: number): void {
  mkdirSync(join(root, folder), { recursive: true })
  writeFileSync(join(root, folder, 'index.html'), folder)
  for (const file of files) writeFileSync(join(root, folder, file), folder + file)
  if (depth > 0) for (const name of folders) writeTree(root, `${folder}${name}/`, depth - 1)
}

function nginxConfiguration(directory: string, root: string, port: number): string {
  const temporary = ['client_body', 'proxy', 'fastcgi', 'uwsgi', 'scgi'].map(each => `${each}_temp_path ${join(directory, each)};`)
  return `daemon off; pid ${join(directory, 'nginx.pid')}; error_log stderr emerg; ${process.getuid?.() === 0 ? 'user root;' : ''}
events {}
http { ${temporary.join(' ')} access_log off; keepalive_requests 1000000000; server { listen 127.0.0.1:${port}; root ${root}; } }
`
}

const pythonServer = `import functools, http.server, sys
class Handler(http.server.SimpleHTTPRequestHandler):
    def log_message(self, *_): pass
http.server.HTTPServer(('127.0.0.1', int(sys.argv[1])), functools.partial(Handler, directory=sys.argv[2])).serve_forever()`

function readByUrl(path: string): Promise<string | undefined> {
  return Promise.resolve(URL.canParse(path, 'http://app') ? unescape(new URL(path, 'http://app').pathname) : undefined)
}

/** Returns a reader for each server that is installed, by name. */
export async function startFileServers(t: Test): Promise<Map<string, Reader>> {
  const directory = temporaryDirectory('file-servers')
  const root = join(directory, 'files')
  writeTree(root, '/', 4)
  const agent = new Agent({ keepAlive: true })
  t.teardown(() => agent.destroy())
  const readers = new Map<string, Reader>([['new URL', readByUrl]])
  const serve = async (ports: Record<string, number>, program: string, ...args: string[]) => {
    const running = start(program, args)
    t.teardown(() => running.stop())
    for (const [name, port] of Object.entries(ports)) {
      await listening(running, port)
      const read: Reader = path =>
        new Promise((resolve, reject) => {
          get({ host: '127.0.0.1', port, path, agent }, response => {
            resolve(text(response).then(body => (response.statusCode === 200 ? body : undefined)))
          }).once('error', reject)
        })
      readers.set(name, read)
    }
  }
  const isMissing = (name: string) => loudly(which(name) === undefined ? `there is no ${name}: it read no path` : undefined)
  const [nginx, go, python, ofFiles, ofRoutes] = (await freePorts(5)) as [number, number, number, number, number]

  const express = join('test', 'interop', 'file-servers', 'express.cjs')
  await serve({ 'express.static': ofFiles, 'Express routes': ofRoutes }, process.execPath, express, `${ofFiles}`, `${ofRoutes}`, root)
  if (!isMissing('python3')) await serve({ Python: python }, 'python3', '-c', pythonServer, `${python}`, root)
  if (!isMissing('nginx')) {
    writeFileSync(join(directory, 'nginx.conf'), nginxConfiguration(directory, root, nginx))
    await serve({ nginx }, which('nginx')!, '-e', 'stderr', '-p', directory, '-c', join(directory, 'nginx.conf'))
  }
  const goProgram = join(directory, 'go-files')
  if (!loudly(await buildGoProgram('file-servers', goProgram, 'it read no path')))
    await serve({ Go: go }, goProgram, `127.0.0.1:${go}`, root)
  return readers
}
