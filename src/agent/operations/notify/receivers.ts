/** The bodies that chat services accept, and the replies with which services refuse a request despite status 200. */
import type { Notification } from './message.ts'

interface Receiver {
  /** Matches the host and the path of its URLs. */
  url?: RegExp
  /** The limit of the text, in bytes. */
  textBytes: number
  /** `fields` are those for programs. */
  body(lines: string[], fields: object): object
}

const receivers = {
  /** Slack and Mattermost show `text`, and ignore the other fields. A Mattermost post has at most 16,383 characters. */
  json: { textBytes: 16_000, body: (lines, fields) => ({ text: lines.join('\n'), unfurl_links: false, ...fields }) },
  /** Google Chat refuses unknown fields, and Slack's workflows refuse nested ones. Discord's `/slack` has the limit of Discord. */
  text: {
    url: /^(?:chat\.googleapis\.com\/|hooks\.slack\.com\/(?:triggers|workflows)\/|(?:\w+\.)?discord(?:app)?\.com\/.*\/slack$)/,
    textBytes: 2000,
    body: lines => ({ text: lines.join('\n') }),
  },
  discord: {
    url: /^(?:\w+\.)?discord(?:app)?\.com\//,
    textBytes: 2000,
    body: lines => ({ content: lines.join('\n'), allowed_mentions: { parse: [] } }),
  },
  /** A workflow posts the attached card, of at most 28 kB. Another workflow at such a URL may read the fields for programs. */
  teams: {
    url: /^[^/]+\.(?:logic\.azure\.(?:com|us)|api\.powerplatform\.com|webhook\.office\.com)\//,
    textBytes: 8000,
    body: (lines, fields) => ({ type: 'message', attachments: [adaptiveCard(lines)], text: lines.join('\n'), ...fields }),
  },
} satisfies Record<string, Receiver>

/** A TextRun has no markup, so it needs no code spans. */
function adaptiveCard(lines: string[]): object {
  const blocks = lines.flatMap(line => line.split('\n')).map(text => [{ type: 'TextRun', text: text.replaceAll('`', '') }])
  return {
    contentType: 'application/vnd.microsoft.card.adaptive',
    contentUrl: null,
    content: { type: 'AdaptiveCard', version: '1.2', body: blocks.map(inlines => ({ type: 'RichTextBlock', inlines })) },
  }
}

/** A fragment such as `#discord` names the receiver behind another URL. Fragments are never sent. */
function receiverOf({ hash, hostname, pathname }: URL): Receiver {
  const all: [string, Receiver][] = Object.entries(receivers)
  const found = all.find(([name]) => hash === `#${name}`) ?? all.find(([, { url }]) => url?.test(hostname + pathname))
  return found?.[1] ?? receivers.json
}

/** Returns the body for this URL, and then ever shorter ones for a receiver that refuses it. */
export function bodiesFor(url: URL, { head, lines, fields, lists }: Notification): object[] {
  const receiver = receiverOf(url)
  const more = 'For more, see isthmus status.'
  let room = receiver.textBytes - Buffer.byteLength(head) - more.length - 1
  const fitting = lines.filter(line => (room -= Buffer.byteLength(line) + 1) >= 0)
  const text = [head, ...fitting, ...(fitting.length < lines.length ? [more] : [])]
  const shortened = { ...fields, Began: [], Ended: [], Unknown: [], IsShortened: true }
  const bodies = [receiver.body(text, { ...fields, ...lists }), receiver.body(text, shortened), receiver.body([head, more], shortened)]
  return lines.length === 0 ? bodies.slice(0, 1) : [...new Map(bodies.map(each => [JSON.stringify(each), each])).values()]
}

/** Returns what a reply with a 2xx status says was wrong. healthchecks.io and the connectors of Teams send such replies. */
export function refusalIn(reply: string): string | undefined {
  const [, ofHealthchecks] = /^OK \((not found|rate limited)\)/.exec(reply) ?? []
  const [, ofTeams] = /^(?:Webhook message delivery failed|Microsoft Teams endpoint returned HTTP).*?(error \d{3}|$)/.exec(reply) ?? []
  return ofHealthchecks ?? (ofTeams === '' ? 'delivery failed' : ofTeams)
}
