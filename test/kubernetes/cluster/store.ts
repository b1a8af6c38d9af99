// The journey of store.yaml into the mesh and back. The node calls its NodePort, like a caller outside the mesh during a rollout (istio#37821).
import { journey } from './journey.ts'
import { nodeAddress, pods, provideVolume, sh, wait } from './node.ts'

const kubectl = 'kubectl -n store'
const here = '"$CHECKOUT"/test/kubernetes/cluster'

/** The name must end in a time in minutes, like those that the CronJob gives. Returns the address at which PostgreSQL saw the Job. */
async function runReport(name: string): Promise<string> {
  await sh(`${kubectl} create job ${name} --from cronjob/report; ${kubectl} wait --for condition=Complete --timeout 180s job/${name}`)
  return sh(`${kubectl} logs job/${name}; ${kubectl} delete job ${name} --cascade=foreground >&2`)
}

journey({
  namespace: 'store',
  async deploy() {
    await provideVolume('store')
    await sh(`chmod 777 /var/lib/volumes/store; ${here}/store-image.sh; ${kubectl} apply -f ${here}/store.yaml`)
  },
  entrance: { deployment: 'frontend', port: 8080, origin: () => Promise.resolve(`http://${nodeAddress}:30080`) },
  pairs: 5,
  requests: [
    { path: '/', body: /^orders$/, isLossless: true },
    { path: '/grpc', body: /^.{7}$/s, isLossless: true },
    { path: '/metrics', body: /^orders_total/, isLossless: true },
    { path: '/redis', body: /^\+PONG/ },
    { path: '/postgres', body: /^42/ },
  ],
  async verify(t, stage) {
    if (stage === 'control' || stage === 'back') return
    const isReplicating = () => sh(`${kubectl} exec redis-1 -- redis-cli info replication | grep master_link_status:up`)
    const [seenAs] = await Promise.all([
      runReport(stage === 'observe' ? 'report-29000001' : 'report-29000002'),
      wait("Redis's replica", isReplicating),
    ])
    t.match(seenAs, /^10\.244\./, 'the CronJob reaches PostgreSQL, and not from loopback')
    await t.rejects(
      sh(`${kubectl} exec deployment/orders -- env -u PGPASSWORD psql -w -l`),
      /no password supplied/,
      'PostgreSQL asks for it',
    )
    if (stage === 'observe') return
    await t.rejects(sh(`${kubectl} exec deployment/frontend -- pg_isready -h postgres`), 'a call that was never seen is denied')
    await t.rejects(fetch(`http://${(await pods('orders', 'store'))[0]!.ip}:9102`), 'plaintext is refused')
  },
})
