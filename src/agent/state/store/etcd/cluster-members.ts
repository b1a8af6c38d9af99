/** The members of etcd and their health, for operators. */
import { etcdApi } from '../../../../wire/grpc/etcd-api.ts'
import { AlarmType } from '../../../../wire/gen/etcd.ts'
import type { StoreMember } from '../store.ts'
import type { Connection } from './connection.ts'
import { failure, reasonOf } from './errors.ts'
import type { KeySpace } from './key-space.ts'
import { readRevision } from './requests.ts'

const answerMs = 1000

const problems: Readonly<Record<number, string>> = {
  [AlarmType.NOSPACE]: 'its quota is exhausted (--quota-backend-bytes)',
  [AlarmType.CORRUPT]: 'its data differ from those of other members',
}

/**
 * Lists the members of etcd. A member is healthy if it serves a linearizable read, which needs a quorum. The configured endpoints are tried
 * first, because members often advertise addresses that only they can use, such as localhost. `cluster` is the id of the cluster that has
 * the store. Cluster ids are compared, too, because a member that has started another cluster may keep its member id.
 */
export async function membersOf(
  connection: Connection,
  { endpoints, keys }: { endpoints: readonly string[]; keys: KeySpace },
  cluster: bigint | undefined,
): Promise<StoreMember[]> {
  const reasons = new Map<string, string>()
  const answering = async (url: string) => {
    const answer = await connection
      .callAt(url, etcdApi.range, readRevision(keys.head), answerMs)
      .catch((error: unknown) => void reasons.set(url, reasonOf(error)))
    return answer && { id: answer.header!.memberId, cluster: answer.header!.clusterId, url }
  }
  const asked = Promise.all(endpoints.map(answering))
  const askedAnonymously = Promise.all(
    endpoints.map(async url => {
      const answer = await connection.callAnonymously(url, etcdApi.memberList, {}, answerMs).catch(() => undefined)
      return answer && { id: answer.header!.memberId, cluster: answer.header!.clusterId, url }
    }),
  )
  // With authentication, etcd may allow only the administrator to list alarms.
  const alarmed = connection.call(etcdApi.alarms, {}, answerMs).then(
    ({ alarms }) => alarms,
    () => [],
  )
  try {
    const { header, members } = await connection.call(etcdApi.memberList, {}, answerMs)
    const [found, alarms] = [await asked, await alarmed]
    const heard = (await askedAnonymously).map((each, at) => found[at] ?? each)
    // If the member list itself came from a stray member, the others must not be reported as strays.
    const strays = header!.clusterId === cluster ? heard.flatMap(each => (each && each.cluster !== cluster ? each : [])) : []
    const named = new Set<string>()
    const listed = await Promise.all(
      members.map(async ({ id, name, clientUrls: [advertised], peerUrls, isLearner }): Promise<StoreMember> => {
        const isWell = found.some(each => each?.id === id && each.cluster === cluster)
        const stray = isWell ? undefined : strays.find(each => each.id === id || (advertised && hostOf(each.url) === hostOf(advertised)))
        if (stray) {
          named.add(stray.url)
          return { name, address: hostOf(stray.url), isHealthy: false, stray: 'member' }
        }
        const answer = found.find(each => each?.id === id) ?? (advertised === undefined ? undefined : await answering(advertised))
        const answers = answer?.id === id && !isLearner
        const url = answers ? answer.url : (advertised ?? peerUrls[0] ?? '')
        const address = hostOf(url)
        const alarm = alarms.find(({ memberId }) => memberId === id)?.alarm
        const reason = answers
          ? undefined
          : (reasons.get(url) ?? (answer && !isLearner ? 'another member answers at its address' : undefined))
        return { name, address, isHealthy: answers && !alarm, ...(alarm && { problem: problems[alarm] }), ...(reason && { reason }) }
      }),
    )
    const unlisted = strays.filter(({ url }) => !named.has(url))
    return [
      ...listed,
      ...unlisted.map(({ url }): StoreMember => ({ name: url, address: hostOf(url), isHealthy: false, stray: 'unlisted' })),
    ]
  } catch (error) {
    throw failure(error, keys.prefix)
  }
}

function hostOf(url: string): string {
  return URL.canParse(url) ? new URL(url).host : url
}
