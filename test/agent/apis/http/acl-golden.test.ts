// The recordings of an agent whose access control lists are on, in their order: of their own endpoints, and of what others refuse.
import t from 'tap'
import { agentWithHttp } from '../../../support/scenes/agent-parts.ts'
import { recording, recordings, Replay } from '../../../support/golden-http.ts'

/** Recorded of an agent without access control lists: replayed with all others of its kind. */
const ofOthers = new Set(['00-disabled-bootstrap', '00b-disabled-tokens'])

/** Where an answer is our own. */
const differences: Record<string, string> = {
  '14-policy-badrules': 'the parser of HCL has other words for what it expects',
  '48-bearer': 'of the configuration only what clients read is shown',
}

t.test('the recorded answers of an agent with access control lists', async t => {
  const gamma = await agentWithHttp({
    datacenter: 'dc3',
    nodeName: 'gamma',
    nodeId: '5671dd10-d305-d038-2f79-35113e231dfb',
    acl: {},
  })
  t.teardown(() => gamma.close())
  const replay = new Replay({ gamma: { url: gamma.url, ports: [gamma.server.port, gamma.grpcTlsPort!] } })
  for (const name of recordings('acl').filter(each => !ofOthers.has(each))) {
    const { wanted, found } = await replay.play(recording(`acl/${name}`))
    if (differences[name] === undefined) t.strictSame(found, wanted, name)
    else {
      t.equal(found.status, wanted.status, name)
      t.notSame(found.body, wanted.body, `${name}: ${differences[name]}`)
    }
  }
})
