/** The faults. Each round inflicts every entry `perRound` times, two at a time and in random order. */
import { execFileSync } from 'node:child_process'
import { setTimeout as delay } from 'node:timers/promises'
import type { Dice } from './dice.ts'
import { note } from './journal.ts'
import { nextPort, type Site } from './site.ts'
import type { Supervised } from './supervised.ts'

export interface Fault {
  name: string
  perRound: number
  /** Resolves when the fault has been removed. */
  run: (site: Site, dice: Dice) => Promise<void>
}

export const faults: Fault[] = [
  { name: 'kill', perRound: 6, run: (site, dice) => onProcess(site, dice, target => restart(target, 'SIGKILL', dice.between(100, 4000))) },
  { name: 'stop', perRound: 1, run: (site, dice) => onProcess(site, dice, target => restart(target, 'SIGTERM', dice.between(100, 4000))) },
  { name: 'freeze', perRound: 3, run: (site, dice) => onProcess(site, dice, target => freeze(target, dice.between(200, 8000))) },
  { name: 'a host vanishes', perRound: 2, run: cutPower },
  { name: 'cut', perRound: 2, run: (site, dice) => cut(site, dice.pick(['gateway', 'grpc', 'rpc']), dice.between(400, 14_000)) },
  { name: 'swap ports', perRound: 1, run: swapPorts },
  { name: 'rotate the root', perRound: 1, run: rotateRoot },
]

async function onProcess(site: Site, dice: Dice, inflict: (target: Supervised) => Promise<void>): Promise<void> {
  const target = dice.pick([...site.processes].filter(each => !each.isReserved && !each.mayExit))
  target.isReserved = true
  await inflict(target)
  target.isReserved = false
}

async function restart(target: Supervised, signal: 'SIGKILL' | 'SIGTERM', downMs: number): Promise<void> {
  note(`FAULT ${signal} to ${target.name}`)
  await target.stop(signal)
  await delay(downMs)
  note(`HEALED ${target.name} starts`)
  target.start()
}

async function freeze(target: Supervised, ms: number): Promise<void> {
  note(`FAULT ${target.name} is frozen`)
  target.signal('SIGSTOP')
  await delay(ms)
  note(`HEALED ${target.name} resumes`)
  target.signal('SIGCONT')
}

let cuts = 0

/** Drops the packets from and to these ports, so that no connection is closed. Returns the function that ends this. */
export function dropPackets(ports: readonly number[]): () => void {
  const [table, set] = [`inet cut${++cuts}`, `{ ${[...new Set([0, ...ports])].join(', ')} }`]
  execFileSync('nft', [
    `table ${table} { chain input { type filter hook input priority 0; tcp dport ${set} drop; tcp sport ${set} drop; }; }`,
  ])
  return () => void execFileSync('nft', [`delete table ${table}`])
}

async function cut(site: Site, link: keyof Site['ports'], ms: number): Promise<void> {
  note(`FAULT the ${link} port of ${site.name} is cut`)
  const heal = dropPackets([site.ports[link]])
  await delay(ms)
  note(`HEALED the ${link} port of ${site.name}`)
  heal()
}

/** Ends processes as a power cut does: nobody gets a FIN or a reset. Returns the function that boots them again. */
export async function vanish(targets: readonly Supervised[]): Promise<() => void> {
  for (const each of targets) each.signal('SIGSTOP')
  const sockets = execFileSync('ss', ['-Htanp'], { encoding: 'utf8', maxBuffer: 2 ** 26 }).split('\n')
  const own = sockets.filter(line => targets.some(each => line.includes(`pid=${each.pid},`)))
  const heal = dropPackets(own.map(line => Number(/:(\d+) /.exec(line)![1])))
  await Promise.all(targets.map(each => each.stop('SIGKILL')))
  return () => {
    heal()
    for (const each of targets) each.start()
  }
}

/** The host of the client agent, or of a gateway, loses power. */
async function cutPower(site: Site, dice: Dice): Promise<void> {
  const targets = (site.name === 'west' ? ['client', 'client-all'] : ['gateway']).map(name => site.process(name))
  const names = targets.map(each => each.name).join(' and ')
  while (targets.some(each => each.isReserved)) await delay(100)
  for (const each of targets) each.isReserved = true
  note(`FAULT the host of ${names} vanishes`)
  const boot = await vanish(targets)
  await delay(dice.between(3000, 15_000))
  note(`HEALED the host of ${names} boots`)
  boot()
  for (const each of targets) each.isReserved = false
}

/** Two sidecars exchange their ports, so that a caller with stale endpoints dials the wrong service. */
async function swapPorts(site: Site, dice: Dice): Promise<void> {
  const [one, other] = [site.registrations[0]!, dice.pick(site.registrations.slice(1))]
  const [onePort, otherPort] = [one.Connect.SidecarService.Port, other.Connect.SidecarService.Port]
  const move = (registration: typeof one, port: number) => {
    registration.Connect.SidecarService.Port = port
    return site.retry('a sidecar moves', () => site.api('PUT', '/v1/agent/service/register', registration))
  }
  note(`FAULT the sidecars on ports ${onePort} and ${otherPort} of ${site.name} swap`)
  await move(one, nextPort())
  await move(other, onePort)
  await move(one, otherPort)
}

/** A change of the key size makes a new root. */
async function rotateRoot(site: Site): Promise<void> {
  const Config = { PrivateKeyType: 'ec', PrivateKeyBits: ++site.rotations % 2 ? 384 : 256 }
  note(`FAULT ${site.name} rotates its root`)
  await site.retry('the root rotates', () => site.api('PUT', '/v1/connect/ca/configuration', { Provider: 'consul', Config }))
}
