// Each chat service gets a body within its documented format and size.
import t from 'tap'
import { inOrder } from '../../../../src/agent/operations/diagnostics/problems.ts'
import { notification } from '../../../../src/agent/operations/notify/message.ts'
import { bodiesFor, refusalIn } from '../../../../src/agent/operations/notify/receivers.ts'

const began = inOrder(
  ['a', 'b', 'c', 'd', 'e', 'f', 'g'].map(word => ({
    kind: 'app-down',
    text: `@everyone ${word} ${'é'.repeat(900)}`,
    advice: 'x'.repeat(900),
  })),
).map((problem, i) => ({ id: String(i), problem, count: 1 }))
const message = notification({ datacenter: 'vendor', nodeName: 'vendor' }, 0, { began, ended: began, unknown: [], open: 7 })
const bodyAt = (url: string) => bodiesFor(new URL(url), message)[0] as Record<string, any>

t.test('Slack, Mattermost and programs get the JSON', async t => {
  for (const url of [
    'https://hooks.slack.com/services/T/B/x',
    'https://chat.example/hooks/x',
    'https://discord.com.example/api/webhooks/1/x',
  ]) {
    t.equal(bodyAt(url)['Began'].length, 7, `${url} gets the lists`)
    t.ok(bodyAt(url)['text'].length <= 16_383, 'and a text that fits into a post')
  }
})

t.test("Google Chat and Slack's workflows get only a text", async t => {
  for (const url of [
    'https://chat.googleapis.com/v1/spaces/A/messages?key=k',
    'https://hooks.slack.com/triggers/T/1/x',
    'https://discord.com/api/webhooks/1/x/slack',
  ]) {
    t.strictSame(Object.keys(bodyAt(url)), ['text'], url)
    t.ok(Buffer.byteLength(bodyAt(url)['text']) <= 2000, 'within its limit')
    t.match(
      bodyAt(url)['text'],
      /^isthmus `vendor`: 7 new.*\nCritical|Warning.*\nFor more, see isthmus status\.$/s,
      'which says that it omits some',
    )
  }
})

t.test('Discord gets content without mentions', async t => {
  for (const url of [
    'https://discord.com/api/webhooks/1/x',
    'https://ptb.discordapp.com/api/v10/webhooks/1/x',
    'https://relay.example/x#discord',
  ]) {
    const { content, ...rest } = bodyAt(url)
    t.ok(content.length > 0 && content.length <= 2000, url)
    t.strictSame(rest, { allowed_mentions: { parse: [] } }, 'and nobody is notified by a quoted name')
  }
})

t.test('Teams gets an Adaptive Card without markup', async t => {
  for (const url of [
    'https://prod-1.westus.logic.azure.com:443/workflows/1',
    'https://default1.e.environment.api.powerplatform.com/powerautomate/x',
  ]) {
    const { type, attachments, Began } = bodyAt(url)
    t.match(
      [type, attachments],
      ['message', [{ contentType: 'application/vnd.microsoft.card.adaptive', content: { type: 'AdaptiveCard' } }]],
      url,
    )
    t.equal(attachments[0].contentUrl, null, 'with the field that the schema of the workflow requires')
    t.ok(Buffer.byteLength(JSON.stringify(attachments)) < 28_000, 'within its limit')
    t.notMatch(JSON.stringify(attachments), '"TextBlock"', 'in elements that render no Markdown')
    t.equal(Began.length, 7, 'another workflow at that host still gets the lists')
  }
})

t.test('a refusal with status 200 is recognized', async t => {
  t.equal(refusalIn('OK (not found)'), 'not found', 'an unknown check of healthchecks.io')
  t.equal(refusalIn('OK (rate limited)'), 'rate limited', 'a ping that it has ignored')
  t.equal(
    refusalIn('Webhook message delivery failed with error: Microsoft Teams endpoint returned HTTP error 413 with ContextId x'),
    'error 413',
    'Teams',
  )
  for (const reply of ['OK', 'ok', '1', '', '{"name":"spaces/A/messages/1"}'])
    t.equal(refusalIn(reply), undefined, `"${reply}" is a success`)
})
