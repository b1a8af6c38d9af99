// While an agent is down, its proxies must notice its return quickly, without all of them dialing it.
import t from 'tap'
import { AgentWait } from '../../../src/proxy/control/agent-wait.ts'

t.test('one sidecar of a process retries often while the agent is down, and wakes the others', async t => {
  const woken: string[] = []
  const [first, second, elsewhere] = ['first', 'second', 'elsewhere'].map(name => new AgentWait(() => woken.push(name)))
  t.ok(first!.nextMs('a') <= 400, 'the first one retries within 400 ms')
  t.equal(second!.nextMs('a'), Infinity, 'the second one keeps its backoff')
  t.ok(elsewhere!.nextMs('b') <= 400, 'another agent has its own')
  first!.end()
  t.strictSame(woken, ['second'], 'those that wait for the same agent are woken')
  t.ok(second!.nextMs('a') <= 400, 'if the agent is still down, the next one takes over')
})
