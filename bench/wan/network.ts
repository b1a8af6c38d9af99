/**
 * A private network of sites (network namespaces) and wide-area links (wanlink.c, which needs no netem). After `enterNetwork` the program runs in namespaces of
 * its own: no packet leaves them, ports can be fixed, and every process exits with it.
 */
import { execFileSync, spawn, spawnSync } from 'node:child_process'
import { existsSync, mkdirSync, openSync, readFileSync, closeSync } from 'node:fs'
import { join } from 'node:path'
import type { Writable } from 'node:stream'
import { setTimeout as delay } from 'node:timers/promises'
import { dist, which } from '../machine/programs.ts'

/** Applies to both directions. */
export interface Shape {
  /** Round-trip time in ms. */
  rtt: number
  /** Mbit/s; 0 is unlimited. */
  rate: number
  /** Percent of the packets. */
  loss: number
  /** Most ms by which the round-trip time varies. Packets stay in order. */
  jitter?: number
  /** Ms of queueing before packets are dropped; 100 by default. */
  queue?: number
  /** Only the link's first site opens connections, and those idle for so many seconds are dropped silently. */
  nat?: number
  /** The first of 1,000 ports that are reachable in spite of `nat`. */
  forward?: number
}

/** A tmpfs that only this network sees. */
const root = '/run/netns'
const wanlink = join(root, 'wanlink')
const namespaces = ['--net', '--mount', '--pid', '--fork', '--kill-child', '--mount-proc']

export const sleep = (seconds: number) => delay(Math.max(0, seconds * 1000))
const ip = (words: string) => execFileSync('ip', words.split(' '))

/** Why this machine cannot build the network; undefined if it can. */
export function networkUnavailable(): string | undefined {
  const missing = ['cc', 'ip', 'sysctl', 'unshare', 'nsenter', 'setpriv'].filter(name => !which(name))
  if (missing.length > 0) return `emulated WAN links need ${missing.join(', ')}: install gcc, iproute2, procps and util-linux`
  if (!existsSync('/dev/net/tun')) return 'emulated WAN links need /dev/net/tun'
  const probe = spawnSync('unshare', [...namespaces, 'ip', 'tuntap', 'add', 'probe', 'mode', 'tun'])
  return probe.status === 0 ? undefined : 'emulated WAN links need root, with the right to create namespaces and tun devices'
}

/** Runs this program again inside the network, and returns only there. Call it before any output. */
export function enterNetwork(): void {
  if (process.pid !== 1 || !process.env['ISTHMUS_WAN_INSIDE']) {
    const program = [process.execPath, ...process.execArgv, ...process.argv.slice(1)]
    const env = Object.fromEntries(Object.entries(process.env).filter(([name]) => !/_proxy$/i.test(name)))
    // Handlers cannot run during spawnSync; without them a signal terminates this process, and with it the network.
    process.removeAllListeners('SIGINT').removeAllListeners('SIGTERM')
    const { status } = spawnSync('setpriv', ['--pdeathsig', 'KILL', 'unshare', ...namespaces, ...program], {
      stdio: 'inherit',
      env: { ...env, ISTHMUS_WAN_INSIDE: '1' },
    })
    process.exit(status ?? 1)
  }
  mkdirSync(root, { recursive: true })
  execFileSync('mount', ['-t', 'tmpfs', 'none', root])
  execFileSync('cc', ['-O1', '-o', wanlink, join(dist, '../bench/wan/wanlink.c')])
  ip('netns attach home 1')
}

/** An address with its programs. Sites at `home` share the namespace of this program, which reaches them without a link. */
export class Site {
  static #count = 0
  readonly id = ++Site.#count
  readonly address = `10.${this.id >> 8}.${this.id & 255}.1`
  readonly directory = join(root, `files-${this.id}`)
  readonly namespace: string
  readonly pids = new Map<string, number>()

  constructor(where: 'home' | 'remote') {
    this.namespace = where === 'home' ? where : `site-${this.id}`
    mkdirSync(this.directory)
    if (where === 'remote') ip(`netns add ${this.namespace}`)
    ip(`-n ${this.namespace} link set lo up`)
    ip(`-n ${this.namespace} addr add ${this.address}/32 dev lo`)
    this.sysctl({ tcp_no_metrics_save: '1' })
  }

  /** Sets values under net.ipv4. */
  sysctl(values: Record<string, string>): void {
    for (const [name, value] of Object.entries(values)) execFileSync('nsenter', [this.#enter, 'sysctl', `net.ipv4.${name}=${value}`])
  }

  /** Returns the program's standard input. */
  start(name: string, ...command: string[]): Writable {
    const log = openSync(this.#logPath(name), 'w')
    const env = { ...process.env, HOME: this.directory, XDG_CACHE_HOME: join(this.directory, 'cache') }
    const child = spawn('nsenter', [this.#enter, ...command], { stdio: ['pipe', log, log], cwd: this.directory, env })
    closeSync(log)
    this.pids.set(name, child.pid!)
    child.once('exit', () => {
      if (this.pids.delete(name)) console.error(`${name} at ${this.address} exited: ${this.log(name).slice(-2000)}`)
    })
    return child.stdin!
  }

  log(name: string): string {
    return readFileSync(this.#logPath(name), 'utf8')
  }

  /** Kills one program, if it runs, and waits until its ports are free. */
  async kill(name: string): Promise<void> {
    const pid = this.pids.get(name)
    if (pid === undefined) return
    this.pids.delete(name)
    process.kill(pid, 'SIGKILL')
    while (existsSync(`/proc/${pid}`)) await delay(10)
  }

  stop(): void {
    for (const pid of this.pids.values()) process.kill(pid, 'SIGKILL')
    this.pids.clear()
  }

  get #enter(): string {
    return `--net=${root}/${this.namespace}`
  }

  #logPath(name: string): string {
    return join(process.env['ISTHMUS_WAN_LOGS'] ?? this.directory, `${this.address}-${name}.log`)
  }
}

const device = (from: Site, to: Site) => `wan${from.id}-${to.id}`

/** Joins two sites until the first one stops. Nothing is routed through a third. */
export class Link {
  readonly #settings: Writable
  readonly #counters: RegExp

  constructor(a: Site, b: Site, shape: Partial<Shape>, congestionControl = 'cubic') {
    const plug = (from: Site, to: Site) => {
      const name = device(from, to)
      ip(`-n ${from.namespace} tuntap add ${name} mode tun`)
      ip(`-n ${from.namespace} link set ${name} txqueuelen 20000 up`)
      ip(`-n ${from.namespace} route add ${to.address} dev ${name} src ${from.address} congctl ${congestionControl}`)
      return [join(root, from.namespace), name]
    }
    this.#settings = a.start(device(a, b), wanlink, ...plug(a, b), ...plug(b, a))
    this.#counters = new RegExp(`(?:${device(a, b)}|${device(b, a)}): *(\\d+)(?: +\\d+){7} +(\\d+)`)
    this.set(shape)
  }

  set(change: Partial<Shape & { down: 0 | 1 }>): void {
    this.#settings.write(
      Object.entries(change)
        .map(([key, value]) => `${key}=${value}\n`)
        .join(''),
    )
  }

  /** Drops all packets for a time. */
  async blackout(seconds: number): Promise<void> {
    this.set({ down: 1 })
    await sleep(seconds)
    this.set({ down: 0 })
  }

  /** Bytes so far, in both directions. Only for a link with an end at home. */
  get bytes(): number {
    const [, received, sent] = this.#counters.exec(readFileSync('/proc/net/dev', 'utf8'))!
    return Number(received) + Number(sent)
  }

  /** Waits until the link carries less than 10 kB in `quietSeconds`; false if it is still busy after `limitSeconds`. */
  async settle(quietSeconds: number, limitSeconds: number): Promise<boolean> {
    for (let waited = 0; waited < limitSeconds; waited += quietSeconds) {
      const before = this.bytes
      await sleep(quietSeconds)
      if (this.bytes - before < 10_000) return true
    }
    return false
  }
}
