/**
 * Prints the output of `isthmus dev --servers`: the current leader, commands to try, and with `--demo` a failover after the leader is
 * killed.
 */
import { setTimeout as delay } from 'node:timers/promises'
import { awayMs, type DevServer, type DevServers } from './servers.ts'

/** Demonstrates failover: writes and reads a key, kills the leader, and writes again at another server. */
export async function showFailover(cluster: DevServers, say: (line: string) => void, isthmus: string): Promise<void> {
  const { servers } = cluster
  const [first, last] = [servers[0]!, servers.at(-1)!]
  say('1. Write at one server, read at another')
  say(`   $ ${isthmus} kv put greeting hello --http-addr ${first.address}`)
  await put(first, 'hello')
  say(`   $ ${isthmus} kv get greeting --http-addr ${last.address}\n   ${await get(last)}\n`)

  const name = await cluster.leader()
  const leader = servers.find(each => each.name === name) ?? first
  const other = servers.find(each => each !== leader)!
  say(`2. Kill ${leader.name}, which leads, and write at ${other.name}`)
  say(`   $ kill -9 ${leader.pid}`)
  process.kill(leader.pid!, 'SIGKILL')
  const killedAt = performance.now()
  say(`   $ ${isthmus} kv put greeting "still here" --http-addr ${other.address}`)
  await put(other, 'still here')
  say(`   written after ${since(killedAt)}`)
  let next: string | undefined
  while (next === undefined || next === leader.name) {
    await delay(50)
    next = await cluster.leader()
  }
  say(`   ${next} leads after ${since(killedAt)}\n`)
}

/** Prints each change of the leader. */
export function reportLeaders(cluster: DevServers, say: (line: string) => void): { close(): void } {
  let known: string | undefined
  let isAsking = false
  const ask = async () => {
    const leader = await cluster.leader()
    if (leader !== undefined && known !== undefined && leader !== known) say(`${leader} leads now`)
    known = leader ?? known
    isAsking = false
  }
  const timer = setInterval(() => {
    if (isAsking) return
    isAsking = true
    void ask()
  }, 250)
  return { close: () => clearInterval(timer) }
}

export function whatToTryWith({ servers, directory }: DevServers, isthmus: string): string {
  const [first, second] = servers as [DevServer, DevServer]
  const rows = servers.map(({ name, address, pid }) => `  ${name}   http://${address}   process ${pid}`)
  return `${rows.join('\n')}

Try it. Every server has all the data:
  ${isthmus} kv put a 1 --http-addr ${first.address}
  ${isthmus} kv get a --http-addr ${second.address}
  ${isthmus} operator raft list-peers --http-addr ${second.address}
Kill a server. The others continue, and it restarts after ${awayMs / 1000} s:
  kill -9 ${first.pid}

Configuration, data and logs of the servers are in ${directory}. Ctrl-C ends all and removes them.`
}

async function put({ address }: DevServer, value: string): Promise<void> {
  const response = await fetch(`http://${address}/v1/kv/greeting`, { method: 'PUT', body: value })
  if (!response.ok) throw new Error(`${address}: ${await response.text()}`)
}

async function get({ address }: DevServer): Promise<string> {
  const response = await fetch(`http://${address}/v1/kv/greeting?raw`)
  return response.text()
}

function since(startMs: number): string {
  return `${((performance.now() - startMs) / 1000).toFixed(1)} s`
}
