// A host of `up` and a plain agent with default settings, which peer and share by running only what their commands advise. Each has the app
// api, and the callers host and web. Commands name their agent only by a flag, so printed advice works only if it repeats that flag.
import { once } from 'node:events'
import { writeFileSync } from 'node:fs'
import { createServer } from 'node:http'
import { join } from 'node:path'
import type { Test } from 'tap'
import { isthmus } from '../../cli/harness.ts'
import { freePorts } from '../free-ports.ts'
import { call, cliPath, start, until } from '../processes.ts'
import { temporaryDirectory } from '../temporary-directory.ts'
import { env as withoutAgent, file, listen } from './advice-scene.ts'
import { advised } from './advised.ts'
import { hostNamed, stopHosts } from './up-hosts.ts'

type Teardown = Pick<Test, 'teardown'>

const wordsOf = (line: string) => line.match(/'[^']*'|\S+/g)!.map(each => each.replaceAll("'", ''))
const idleProgram = `${process.execPath} -e setInterval(()=>{},1e6)`

async function siteOf(t: Teardown, name: string, HOME: string, address: string) {
  const env = { ...withoutAgent, HOME }
  const flag = `--http-addr ${address}`
  /** Runs the arguments as they are. */
  const exactly = async (line: string, stdin = '') => {
    const result = await isthmus(wordsOf(line), { env, stdin })
    return { ...result, text: result.stdout + result.stderr }
  }
  const must = async (line: string) => {
    const { code, text } = await exactly(line)
    if (code !== 0) throw new Error(`${name}: isthmus ${line}: ${text}`)
    return text
  }
  const [host, web, local] = (await freePorts(3)) as [number, number, number]
  return {
    name,
    flag,
    exactly,
    /** The ports through which its callers reach the other cluster's api, and through which web reaches the own one. */
    ports: { host, web, local },
    run: async (line: string) => (await exactly(`${line} ${flag}`)).text,
    must: (line: string) => must(`${line} ${flag}`),
    /** Runs the first command after `line`, with its placeholders filled in. */
    follow: (text: string, line: RegExp, fill?: Record<string, string>) => must(advised(text, line, fill)),
    /** Runs the arguments in a process of their own. */
    start(line: string, more: Record<string, string> = {}) {
      const running = start(process.execPath, [cliPath, ...wordsOf(line)], { ...env, ...more })
      t.teardown(() => running.stop('SIGKILL'))
      return running
    },
  }
}

export type Site = Awaited<ReturnType<typeof siteOf>>

async function startPlain(t: Teardown): Promise<Site> {
  const [HOME, [https, grpc_tls, server]] = [temporaryDirectory('plain'), await freePorts(3)]
  const site = await siteOf(t, 'plain', HOME, `https://127.0.0.1:${https}`)
  const config = join(HOME, 'agent.json')
  writeFileSync(config, JSON.stringify({ ports: { https, grpc_tls, server, dns: -1 } }))
  site.start(`agent --datacenter plain --bind 127.0.0.1 --data-dir ${join(HOME, 'data')} --config-file ${config}`)
  await until('the plain agent runs', () => site.must('members'))
  return site
}

export async function startCommandScene(t: Teardown) {
  t.teardown(stopHosts)
  const host = hostNamed('acme')
  const [publicPort, gatewayPort] = await freePorts(2)
  const appPort = await listen(createServer((_, response) => response.end()))
  const [supervisor, plain] = await Promise.all([host.up('--public', `127.0.0.1:${publicPort}`), startPlain(t)])
  const acme = await siteOf(t, 'acme', host.env['HOME']!, host.env['ISTHMUS_HTTP_ADDR']!)
  const program = ({ ports }: Site) => ({ '-- PROGRAM': `--upstream api:${ports.local} -- ${idleProgram}` })

  const invited = await acme.must(advised(supervisor.log(), /Next/, { 'PARTNER > partner.invite': 'plain' }))
  const accepted = await plain.follow(invited, /runs already/, { FILE: `${file(invited)} ${plain.flag}` })

  const app = { SERVICE: 'api', 'localhost:PORT': `127.0.0.1:${appPort} --source-address 127.0.0.6` }
  const sharedByAcme = await acme.follow(invited, /Next/, app)
  await acme.must('share api --with web@plain')
  const sidecar = plain.start(`sidecar --as api --port ${appPort} --protocol http --source-address 127.0.0.6 ${plain.flag}`)
  await until('api is registered', async () => (await plain.must('catalog services')).includes('api-sidecar-proxy'))
  const sharedByPlain = await plain.follow(accepted, /or:/, { ITS_SERVICE: 'web', SERVICE: 'api' })
  plain.start(advised(sharedByPlain, /start one/, { 'HOST:PORT': `127.0.0.1:${gatewayPort}` }))
  const sharedWithHost = await plain.must('share api --with acme')
  await until(
    'both know the shares',
    async () => (await acme.must('resolve api.virtual.plain.consul')) && plain.must('resolve api.virtual.acme.consul'),
  )

  // A step for the partner cannot have the partner's flags.
  plain.start(advised(sharedByAcme, /or, if/, { [`:${appPort}`]: `:${plain.ports.host} ${plain.flag}`, PROGRAM: idleProgram }))
  plain.start(advised(accepted, /Next/, { YOUR_SERVICE: 'web', SERVICE: 'api', PORT: `${plain.ports.web}`, ...program(plain) }))
  acme.start(`run --as web ${acme.flag} --upstream api@plain:${acme.ports.web} ${program(acme)['-- PROGRAM']}`)
  await until("acme's web calls", async () => (await call(acme.ports.web, '/')).status === 200)
  const importing = advised(sharedWithHost, /Next, at/, { PORT: String(acme.ports.host) })
  await acme.follow(await acme.run(importing), /To keep their calls/)
  await acme.must(importing)

  /**
   * Makes every call, and lists those that succeed. `in` and `out` are the calls across the peering as `at` sees them, such as
   * `in web admin`, and `local` is the call of its own web.
   */
  const working = async (at: Site) => {
    const other = at === acme ? plain : acme
    const routes = [
      ['in host', other.ports.host],
      ['in web', other.ports.web],
      ['out host', at.ports.host],
      ['out web', at.ports.web],
      ['local', at.ports.local],
    ] as const
    const made = routes.flatMap(([route, port]) =>
      [call(port, '/v1'), call(port, '/admin', { method: 'POST' })].map((each, i) =>
        each.then(
          ({ status }) => (status === 200 ? [`${route} ${i === 0 ? 'read' : 'admin'}`] : []),
          () => [],
        ),
      ),
    )
    return (await Promise.all(made)).flat()
  }
  return { acme, plain, host, sidecar, appPort, working }
}

/** Waits for a process of `Site.start`, and returns its exit code and output. */
export async function ended(running: ReturnType<Site['start']>) {
  const [code] = await once(running.child, 'close')
  return { code, text: running.log() }
}
