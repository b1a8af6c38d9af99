// The recipe of docs/up.md for sharing port 443 with a web site, as the manual prints it.
import { existsSync, mkdirSync, readFileSync, writeFileSync } from 'node:fs'
import type { IncomingMessage } from 'node:http'
import { get } from 'node:https'
import { join } from 'node:path'
import t from 'tap'
import { which } from '../../bench/machine/programs.ts'
import { freePorts } from '../support/free-ports.ts'
import { issue } from '../support/partner-pki.ts'
import { needsLoopback } from '../support/needs.ts'
import { start, until } from '../support/processes.ts'
import { hostNamed, startApp, statusAt, stopHosts } from '../support/scenes/up-hosts.ts'
import { temporaryDirectory } from '../support/temporary-directory.ts'

const streamModule = '/usr/lib/nginx/modules/ngx_stream_module.so'
const nginx = which('nginx')
const canRun = nginx !== undefined && existsSync(streamModule) && process.getuid?.() === 0
const skip = canRun ? await needsLoopback('::1') : 'needs root, and nginx with its stream module'

function visit(path: string, from: { host: string; localAddress?: string }): Promise<IncomingMessage> {
  const options = {
    ...from,
    path,
    servername: 'www.example.com',
    headers: { host: 'www.example.com' },
    rejectUnauthorized: false,
    agent: false,
  }
  return new Promise((resolve, reject) => get(options, response => resolve(response.resume())).on('error', reject))
}

t.setTimeout(240_000)
await t.test('a web site and a partner share port 443', { skip }, async t => {
  const section = readFileSync('docs/up.md', 'utf8')
    .split('\n## ')
    .find(each => each.includes('ssl_preread'))!
  const [site, stream] = Array.from(section.matchAll(/```nginx\n(.*?)```/gs), each => each[1]!)
  const directory = temporaryDirectory('nginx')
  const { cert, key } = issue('site')
  mkdirSync(join(directory, 'docs'))
  writeFileSync(join(directory, 'site.pem'), `${cert}\n${key}`)
  const temporary = ['client_body', 'proxy', 'fastcgi', 'uwsgi', 'scgi'].map(each => `${each}_temp_path ${directory};`).join(' ')
  writeFileSync(
    join(directory, 'nginx.conf'),
    `load_module ${streamModule}; daemon off; user root; pid ${directory}/pid; events {}
    http {
      access_log off; ${temporary}
      server {
        ${site}
        ssl_certificate site.pem; ssl_certificate_key site.pem; root ${directory};
        location = /site.pem { allow 127.0.0.1; deny all; }
      }
    }
    ${stream}`,
  )
  const server = start(nginx!, ['-e', 'stderr', '-c', join(directory, 'nginx.conf')], {})
  t.teardown(() => Promise.all([server.stop(), stopHosts()]))
  const visitor = { host: '127.0.0.1', localAddress: '127.0.0.9' }
  const redirect = await until('nginx answers', () => visit('/docs', visitor))
  t.equal(redirect.headers.location, 'https://www.example.com/docs/', 'a redirect keeps port 443')
  t.equal((await visit('/site.pem', visitor)).statusCode, 403, 'a page for local clients stays closed to visitors')
  t.equal((await visit('/docs', { host: '::1' })).statusCode, 301, 'the site answers over IPv6')

  const flags = /`isthmus up (--public .*?)`/.exec(section)![1]!.replace('mesh.example.com', '127.0.0.1')
  const [vendor, acme, api, [port]] = [hostNamed('vendor'), hostNamed('acme'), await startApp('api'), await freePorts(1)]
  await Promise.all([vendor.up(...flags.split(' ')), acme.up()])
  await acme.must('accept -', await vendor.must('invite acme'))
  await vendor.must(`share api ${api.flags} --with acme`)
  await acme.must(`import api@vendor --listen ${port}`)
  t.ok(await until('the call passes', async () => (await statusAt(port!)) === 200), 'a partner calls through the same port')
})
