/**
 * Chooses the etcd cluster that has the store. All endpoints should belong to one cluster, but a reinstalled member may have started a
 * cluster of its own. Such a stray member is not used, and no store is created while the endpoints disagree.
 */
import { MeshError } from '../../../../lib/errors.ts'
import type { Logger } from '../../../../lib/log.ts'
import { etcdApi } from '../../../../wire/grpc/etcd-api.ts'
import type { Connection } from './connection.ts'
import type { KeySpace } from './key-space.ts'
import { readRevision } from './requests.ts'

export interface ChoiceOptions {
  connection: Connection
  endpoints: readonly string[]
  keys: KeySpace
  logger: Logger
}

interface Answer {
  url: string
  cluster: bigint
  member: bigint
  hasStore: boolean
}

const answerMs = 3000
const advice =
  'correct store.etcd.endpoints, or add the stray member to the cluster again (docs/high-availability.md#recover-from-failures)'

/**
 * Returns the id of the chosen cluster, and makes the connection avoid the others. `former` is the cluster that this server has used so
 * far.
 */
export async function chooseCluster(options: ChoiceOptions, former: bigint | undefined): Promise<bigint> {
  const { connection, endpoints, logger } = options
  const { answers, all } = await askAll(options)
  if (answers.length === 0) throw new Error('no member answers in time')
  const clusters = [...new Set(answers.map(each => each.cluster))].map(id => answers.filter(each => each.cluster === id))
  const withStore = clusters.filter(group => group.some(each => each.hasStore)).sort((a, b) => b.length - a.length)
  const [best, next] = withStore.length > 0 ? withStore : clusters
  const kept = withStore.find(group => group[0]!.cluster === former)
  if (!kept && next && (withStore.length === 0 || next.length === best!.length)) {
    const groups = clusters.map(group => group.map(each => each.url).join(', '))
    throw new MeshError('unavailable', `the endpoints belong to different clusters of etcd (${groups.join(' | ')}); ${advice}`)
  }
  if (!kept && (withStore.length === 0 || former !== undefined)) await refuseStray(options, answers)
  const { cluster } = (kept ?? best)![0]!
  const strays = () => answers.flatMap(each => (each.cluster === cluster ? [] : each.url))
  connection.avoid(strays())
  void all.then(() => {
    if (strays().length === 0) return
    connection.avoid(strays())
    logger.error({ strays: strays(), endpoints }, `an endpoint belongs to another cluster of etcd, and is not used; ${advice}`)
  })
  return cluster
}

/**
 * Queries all endpoints. Resolves when all have responded or failed, or when a majority belong to one cluster with the store. `answers`
 * grows until `all` resolves.
 */
function askAll({ connection, endpoints, keys }: ChoiceOptions): Promise<{ answers: Answer[]; all: Promise<unknown> }> {
  const answers: Answer[] = []
  return new Promise(resolve => {
    const ask = async (url: string) => {
      const { header, kvs } = await connection.callStranger(url, etcdApi.range, readRevision(keys.revisions), answerMs)
      answers.push({ url, cluster: header!.clusterId, member: header!.memberId, hasStore: kvs.length > 0 })
      const agreeing = answers.filter(each => each.hasStore && each.cluster === header!.clusterId)
      if (2 * agreeing.length > endpoints.length) resolve({ answers, all })
    }
    const all = Promise.allSettled(endpoints.map(ask))
    void all.then(() => resolve({ answers, all }))
  })
}

/**
 * Throws if the cluster that responded has too few members to include the endpoints that did not respond. Those endpoints may belong to
 * another cluster, which has the store.
 */
async function refuseStray({ connection, endpoints }: ChoiceOptions, answers: readonly Answer[]): Promise<void> {
  const silent = endpoints.filter(url => !answers.some(each => each.url === url))
  if (silent.length === 0) return
  const { url } = answers[0]!
  const { members } = await connection.callStranger(url, etcdApi.memberList, {}, answerMs)
  if (members.length >= new Set(answers.map(each => each.member)).size + silent.length) return
  throw new MeshError(
    'unavailable',
    `the etcd at ${url} has fewer members than store.etcd.endpoints names, and the data may be at those that do not answer (${silent.join(', ')}); start them, or take them out of the list`,
  )
}
