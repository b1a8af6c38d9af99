// Unmodified clients call a peer by name, through `run --as` and transparently: secure clusters on four hosts, 80 ms apart with 1 % loss.
import { execFile, execFileSync } from 'node:child_process'
import { chmodSync, existsSync, readdirSync, writeFileSync } from 'node:fs'
import { join } from 'node:path'
import { which } from '../../bench/machine/programs.ts'
import { enterNetwork, Link, networkUnavailable, Site } from '../../bench/wan/network.ts'
import { loudly } from '../support/go-program.ts'
import { cliPath, until } from '../support/processes.ts'

const hasNat = () => {
  const probe = 'add table inet t; add chain inet t c { type nat hook output priority -101; }; add rule inet t c tcp dport 1 redirect'
  return new Promise(resolve => execFile('unshare', ['--net', 'nft', probe], error => resolve(error === null)))
}
const skip = loudly(networkUnavailable() ?? ((await hasNat()) ? undefined : 'transparent proxying needs nft with NAT'))
if (!skip) enterNetwork()
const { default: t } = await import('tap')

const url = 'http://api.virtual.west.consul/'
const sources = {
  'get.go': `package main\nimport ("io"; "net/http"; "os")\nfunc main() { if r, err := http.Get("${url}"); err == nil { io.Copy(os.Stdout, r.Body) } }`,
  'Get.java': `class Get { public static void main(String[] a) throws Exception { java.net.URI.create("${url}").toURL().openStream().transferTo(System.out); System.out.flush(); } }`,
  'resolv.conf': 'nameserver 127.0.0.1',
}
const postgres = existsSync('/usr/lib/postgresql') ? join('/usr/lib/postgresql', readdirSync('/usr/lib/postgresql')[0]!, 'bin') : ''
/** The program that each needs, and its command. */
const clients = {
  curl: `curl -s ${url}`,
  '/usr/bin/python3': `/usr/bin/python3 -c "import urllib.request as r; print(r.urlopen('${url}').read())"`,
  go: './get',
  javac: 'java -cp . Get',
  [join(postgres, 'initdb')]: `psql -h \${DB:-db.virtual.west.consul} -U shop -d postgres -Atc "select 'of west'"`,
  'redis-server': `redis-cli -h \${DB:-cache.virtual.west.consul} echo "of west"`,
}
const has = (program: string) => (program.startsWith('/') ? existsSync(program) : Boolean(which(program)))
const asApp = 'setpriv --reuid 65534 --regid 65534 --clear-groups'
const isthmus = `'${process.execPath}' '${cliPath}'`

await t.test('clients', { skip }, async t => {
  const [east, web, west, apps] = [new Site('home'), new Site('remote'), new Site('remote'), new Site('remote')]
  t.teardown(() => [east, web, west, apps].forEach(each => each.stop()))
  for (const [a, b] of [
    [east, web],
    [west, apps],
  ])
    void new Link(a!, b!, {})
  for (const site of [east, web]) void new Link(site, west, { rtt: 80, loss: 1 })
  const sh = ({ namespace, directory }: Site, script: string) =>
    new Promise<string>((resolve, reject) => {
      const options = { cwd: directory, env: { ...process.env, HOME: directory } }
      execFile('nsenter', [`--net=/run/netns/${namespace}`, 'sh', '-ec', script], options, (error, stdout) =>
        error ? reject(error) : resolve(stdout),
      )
    })
  const serve = (site: Site, name: string, command: string) => site.start(name, 'sh', '-c', `exec ${command}`)
  for (const [name, text] of Object.entries(sources)) writeFileSync(join(web.directory, name), text)
  execFileSync('mount', ['--bind', join(web.directory, 'resolv.conf'), '/etc/resolv.conf'])
  if (has('go')) execFileSync('go', ['build', 'get.go'], { cwd: web.directory })
  if (has('javac')) await sh(web, 'javac Get.java')

  chmodSync(apps.directory, 0o777)
  serve(apps, 'app', `'${process.execPath}' -e 'http.createServer((_, r) => r.end("of west")).listen(8080, "127.0.0.1")'`)
  if (has('redis-server')) serve(apps, 'redis', 'redis-server --bind 127.0.0.1')
  if (has(join(postgres, 'initdb'))) {
    await sh(apps, `${asApp} ${postgres}/initdb --no-sync -D pg -U shop`)
    serve(apps, 'postgres', `${asApp} ${postgres}/postgres -D pg -h 127.0.0.1 -k '' -c dynamic_shared_memory_type=mmap`)
  }
  for (const [site, host, name, services] of [
    [east, web, 'east', 'web'],
    [west, apps, 'west', 'api,db,cache'],
  ] as const) {
    serve(site, 'agent', `${isthmus} agent --secure --datacenter ${name} --data-dir data --bind ${site.address} --client ${site.address}`)
    await until('the agent runs', () => sh(site, `${isthmus} join-token create --service ${services} > ${host.directory}/enrol; echo done`))
  }
  serve(west, 'gateway', `${isthmus} gateway --address ${west.address}:8443`)
  // These databases admit only local clients.
  const asLocal = '--source-address 127.0.0.1'
  for (const [name, flags] of Object.entries({ api: '8080 --protocol http', db: `5432 ${asLocal}`, cache: `6379 ${asLocal}` }))
    serve(apps, name, `${isthmus} sidecar --join enrol --as ${name} --port ${flags}`)
  await sh(west, `${isthmus} peering generate-token --name east > token; ${isthmus} share api db cache --with web@east,other@east`)
  await sh(east, `${isthmus} peering establish --name west --peering-token @${west.directory}/token`)
  await sh(east, `echo 'Kind = "service-defaults", Name = "web", Mode = "transparent"' | ${isthmus} config write -`)
  serve(web, 'sidecar', `${isthmus} sidecar --join enrol --as web --port 9`)
  await sh(web, `ip route add 240.0.0.0/4 dev lo; ${isthmus} connect redirect-traffic --service web --app-uid 65534 --proxy-uid 0 --dns`)

  const calls = Object.entries(clients).flatMap(([program, command]) => {
    if (loudly(has(program) ? undefined : `${program} is missing`)) return []
    const upstream = command.startsWith('psql')
      ? '--upstream db@west:5432'
      : command.startsWith('redis')
        ? '--upstream cache@west:6379'
        : ''
    return [`DB=127.0.0.1; ${isthmus} run --join enrol --as web ${upstream} -- ${command}`, `${asApp} ${command}`]
  })
  const works = (script: string) => sh(web, script).then(output => output.includes('of west'))
  for (const script of calls)
    await t.resolves(
      until(script, () => works(script)),
      script,
    )
  await sh(west, `${isthmus} unshare --with web@east`)
  await until('denied', async () => /RBAC/.test(await sh(web, calls[0]!)))
  for (const script of calls) t.equal(await works(script).catch(() => false), false, `denied: ${script}`)
})
