/** Enrols instances of b that have no agent, and evicts them. An evicted workload keeps running until the end of the round, as a stray one would. */
import { existsSync, readFileSync, writeFileSync } from 'node:fs'
import { join } from 'node:path'
import type { Removal } from '../../src/wire/sharing/access-report.ts'
import { startApp } from './apps.ts'
import { grant, isFinal, probeRules } from './changes.ts'
import { count, violation } from './journal.ts'
import { ruleOf } from './policy.ts'
import { nextPort, type Instance, type Site } from './site.ts'
import type { Supervised } from './supervised.ts'
import { pathsTo, probe } from './traffic.ts'

export interface Workload extends Instance {
  node: string
  /** The accessor of its ACL token. */
  accessor: string
}

const service = 'b'
/** The path on which a workload must serve before its eviction. Its import belongs to the operator of the other site, so it is never withdrawn. */
export const workloadPath = { service, caller: 'c' }
let enrolments = 0

export function workloadsOf(site: Site): Workload[] {
  return site.members.filter((each): each is Workload => 'accessor' in each)
}

/** Enrols a workload with a file that is good for two, and then revokes the file. */
export async function enrol(site: Site): Promise<Workload> {
  // A service's token may register only nodes whose names begin like this.
  const node = `${service}--${++enrolments}`
  const created = await site.runUntilDone(`join-token create --service ${service} --uses 2 --format json`)
  const { ID: id, JoinToken } = JSON.parse(created.stdout) as { ID: string; JoinToken: string }
  writeFileSync(join(site.directory, `${node}.join`), JoinToken)
  const [port, httpProxy] = [nextPort(), nextPort()]
  const sidecar = launchJoining(site, node, `--join ${node}.join --port ${port} --http-proxy 127.0.0.1:${httpProxy}`)
  const workload: Workload = { site, service, name: `${service}@${site.name}/${node}`, sidecar, httpProxy, served: 0, node, accessor: '' }
  startApp(workload, port)
  await site.retry(`${node} enrols`, async () => {
    // The first start needs the server.
    sidecar.start()
    const { json: passing } = await site.api<{ Node: { Node: string } }[]>('GET', `/v1/health/connect/${service}?passing`)
    return passing.some(each => each.Node.Node === node)
  })
  workload.accessor = readFileSync(accessorFile(site, node, id), 'utf8').trim()
  site.instances.add(workload)
  sidecar.isReserved = sidecar.mayExit = false
  await revokeJoinToken(workload, id)
  return workload
}

async function revokeJoinToken({ site, node, accessor }: Workload, id: string): Promise<void> {
  await site.retry(`the join token ${id} is revoked`, async () => {
    const { code, stderr } = await site.run(`join-token revoke ${id}`)
    if (code === 0 && !stderr.includes(`isthmus evict ${accessor}`)) violation('a use of a join token is not named', `${id} of ${node}`)
    return code === 0 || !(await site.api<{ ID: string }[]>('GET', '/v1/operator/join-tokens')).json.some(each => each.ID === id)
  })
  count('join tokens revoked')
  const late = launchJoining(site, `${node}-late`, `--join ${node}.join --port ${nextPort()}`)
  const isEnrolled = () => existsSync(accessorFile(site, `${node}-late`, id))
  await site.retry('a revoked join token is refused', async () => !late.isRunning || isEnrolled())
  if (isEnrolled()) violation('enrolled with a revoked join token', `${id} of ${node}`)
  await late.stop('SIGKILL')
  site.processes.delete(late)
}

function launchJoining(site: Site, node: string, flags: string): Supervised {
  const sidecar = site.launch(node, `sidecar --as ${service} --node ${node} --cache-dir ${node} --drain-time 1s ${flags}`, null)
  sidecar.isReserved = sidecar.mayExit = true
  return sidecar
}

function accessorFile(site: Site, node: string, joinTokenId: string): string {
  return join(site.directory, node, `enrolled-${joinTokenId}`, 'accessor')
}

/** Evicts a workload that has just served a local caller and a caller of the peer, so that both have connections to it. */
export async function evictServing(site: Site, by: 'node' | 'accessor'): Promise<void> {
  const workload = workloadsOf(site)[0] ?? (await enrol(site))
  const paths = pathsTo(site).filter(each => each.service === service && each.from.service === workloadPath.caller)
  for (const path of paths) {
    await grant(ruleOf(path))
    await site.retry(`${workload.name} serves ${path.from.name}`, async () => {
      const before = workload.served
      await Promise.all([probe(path, '/private'), probe(path, '/private')])
      return workload.served > before
    })
  }
  const outbound = { from: workload, site, service: 'a' }
  await grant(ruleOf(outbound))
  await site.retry(`${workload.name} calls`, async () => (await probe(outbound, '/private')).outcome === 'allowed')
  await evict(workload, by)
  void probe(outbound, '/private')
  for (let i = 0; i < 4; i++) probeRules(paths.map(ruleOf), 'probes after an eviction')
}

export async function evict(workload: Workload, by: 'node' | 'accessor'): Promise<void> {
  const { site, sidecar } = workload
  const eviction = (workload.eviction = { enforcedMs: Infinity })
  // Without its token, it cannot start again.
  sidecar.mayExit = true
  const { Access } = await site.retry<Partial<Removal>>(`${workload.name} is evicted`, async () => {
    const { stdout, stderr } = await site.run(`evict ${workload[by]} --format json`)
    // An attempt whose response was lost has already removed it.
    return stderr.includes('is no node with an agent') ? {} : (JSON.parse(stdout) as Removal)
  })
  const isEnforced = isFinal(Access)
  if (isEnforced) eviction.enforcedMs = Date.now()
  count(isEnforced ? 'evictions enforced' : 'evictions not enforced')
}

export async function stopEvicted(site: Site): Promise<void> {
  for (const instance of [...site.instances].filter(each => each.eviction)) {
    await instance.sidecar.stop('SIGKILL')
    site.processes.delete(instance.sidecar)
    site.instances.delete(instance)
  }
}
