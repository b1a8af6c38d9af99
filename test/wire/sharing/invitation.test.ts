// An invitation survives what mail programs do to text, and damage is reported as such.
import t from 'tap'
import { encodeToken } from '../../../src/mesh/peering/peering-token.ts'
import { decodeInvitation, encodeInvitation } from '../../../src/wire/sharing/invitation.ts'

const peeringToken = encodeToken({
  ca: [],
  manualServerAddresses: [],
  serverAddresses: ['127.0.0.1:8443'],
  serverName: 'server',
  peerId: 'id',
  establishmentSecret: 'secret',
  remote: { partition: '', datacenter: 'West_1;$(x)y' },
})
const expiresAt = '2030-01-02T03:04:05Z'
const text = encodeInvitation(peeringToken, expiresAt)

const mails = {
  unchanged: text,
  quoted: `Hello,\r\n\r\n${text.replaceAll(/^/gm, '> > ').replaceAll('\n', '\r\n')}\r\nRegards`,
  rewrapped: text.replaceAll('\n', '\u00a0').replaceAll(/.{17}/g, '$&\n'),
  'with typographic dashes': text.replaceAll('--', '\u2014'),
}
for (const [name, mail] of Object.entries(mails)) t.has(decodeInvitation(mail), { peeringToken, expiresAt }, name)

t.equal(decodeInvitation(text).inviter, 'west-1---x-y', 'the name is safe in a suggested command')
t.throws(() => decodeInvitation(text.slice(0, 150)), /incomplete or damaged/)
t.throws(() => decodeInvitation(peeringToken), /not an invitation/)
t.throws(() => decodeInvitation(text + text), /several invitations/)
