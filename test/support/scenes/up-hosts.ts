// Hosts of `isthmus up --foreground`, each on a loopback address of its own.
import { randomInt } from 'node:crypto'
import { once } from 'node:events'
import { readFileSync } from 'node:fs'
import { createServer } from 'node:http'
import { join } from 'node:path'
import type { Status } from '../../../src/wire/views/status.ts'
import { isthmus } from '../../cli/harness.ts'
import { freePorts } from '../free-ports.ts'
import { call, cliPath, start, until, type Running } from '../processes.ts'
import { temporaryDirectory } from '../temporary-directory.ts'

const started: Running[] = []

export const stopHosts = () => Promise.all(started.map(each => each.stop()))

export function hostNamed(name: string, program = cliPath) {
  const HOME = temporaryDirectory('up')
  const address = `127.${randomInt(1, 255)}.${randomInt(256)}.1`
  const directory = join(HOME, 'data')
  const env: Record<string, string> = { HOME, ISTHMUS_DATA_DIR: directory, ISTHMUS_HTTP_ADDR: `https://${address}:8501` }
  let supervisor: Running | undefined
  const run = (line: string, stdin = '') => isthmus(line.split(' '), { env, stdin })
  /** Returns the output, and throws if the command fails. */
  const must = async (line: string, stdin = '') => {
    const { code, stdout, stderr } = await run(line, stdin)
    if (code !== 0) throw new Error(`${name}: isthmus ${line}: ${stdout}${stderr}`)
    return stdout
  }
  return {
    address,
    directory,
    env,
    run,
    must,
    pids: () => ['agent', 'gateway', 'sidecars'].map(role => Number(readFileSync(join(directory, role, 'pid'), 'utf8'))),
    /** The next `up` runs this program. */
    install: (path: string) => void (program = path),
    log: () => supervisor!.log(),
    stop: () => supervisor!.stop(),
    async up(...flags: string[]) {
      const up = start(process.execPath, [program, 'up', '--foreground', '--name', name, '--bind', address, ...flags], env)
      started.push(up)
      if (!supervisor || supervisor.child.exitCode !== null || supervisor.child.signalCode !== null) supervisor = up
      await until(`${name} is up or has failed`, async () => up.log().includes('\nNext') || up.child.stderr!.closed, 120_000)
      return up
    },
    /** This command looks for the installed program, so it needs a process of its own. */
    async replaceKeys() {
      const command = start(process.execPath, [cliPath, 'replace-keys'], env)
      const [code] = await once(command.child, 'close')
      return { code, text: command.log() }
    },
    async problems() {
      const { Problems, Partners } = JSON.parse(await must('status --format json')) as Status
      return [...Problems, ...Partners.flatMap(each => each.Problems)]
    },
  }
}

export type UpHost = ReturnType<typeof hostNamed>

export const statusAt = (port: number, path = '/') =>
  call(port, path).then(
    each => each.status,
    () => 0,
  )

/** An HTTP app that answers with its name. `/slow` takes 700 ms, and `/hang` gets no response. */
export async function startApp(name: string, scheme = 'http') {
  const [port] = await freePorts(1)
  const server = createServer(({ url }, response) => {
    if (url !== '/hang') setTimeout(() => response.end(name), url === '/slow' ? 700 : 0)
  }).unref()
  const app = {
    flags: `--app ${scheme}://127.0.0.1:${port} --source-address 127.0.0.6`,
    start: () => once(server.listen(port, '127.0.0.1'), 'listening'),
    stop: () => server.close().closeAllConnections(),
  }
  await app.start()
  return app
}

/** The vendor shares the HTTP app `api`. Its customer acme, which only dials out, shares the TCP app `db`. */
export const startPartnership = (...vendorFlags: string[]) => startPartnershipOf(cliPath, ...vendorFlags)

export async function startPartnershipOf(program: string, ...vendorFlags: string[]) {
  const [publicPort, apiPort, dbPort] = (await freePorts(3)) as [number, number, number]
  const [vendor, acme, backups] = [hostNamed('vendor', program), hostNamed('acme', program), temporaryDirectory('backups')]
  const [api, db] = [await startApp('api'), await startApp('db', 'tcp')]
  await Promise.all([vendor.up('--public', `127.0.0.1:${publicPort}`, '--backup-dir', backups, ...vendorFlags), acme.up()])
  await acme.must('accept -', await vendor.must('invite acme'))
  const share = async () => {
    await Promise.all([vendor.must(`share api ${api.flags} --with acme`), acme.must(`share db ${db.flags} --with vendor`)])
    await Promise.all([acme.must(`import api@vendor --listen ${apiPort}`), vendor.must(`import db@acme --listen ${dbPort}`)])
  }
  const working = () =>
    until('calls pass in both directions', async () => (await statusAt(apiPort)) === 200 && (await statusAt(dbPort)) === 200)
  await share()
  await working()
  return { vendor, acme, api, db, publicPort, apiPort, dbPort, backups, share, working }
}
