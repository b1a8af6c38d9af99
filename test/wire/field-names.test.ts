// Errors in a form name its fields in place of the flags of a command.
import t from 'tap'
import { withFieldNames } from '../../src/wire/field-names.ts'

t.test('a flag becomes the label of its field', async t => {
  const cases = {
    'Allow it, or add: --source-address 127.0.0.6': 'Allow it, or enter 127.0.0.6 in "Source address"',
    'to allow only one, add: --host-header NAME': 'to allow only one, fill in "Host header"',
    'Share the app with its CA in --app-ca FILE.': 'Share the app with its CA in "Trusted certificates".',
    'or share it with --app tcp://a.example:443.': 'or share it with tcp://a.example:443 in "Address".',
    'Stop it, or choose another --listen. Then retry.': 'Stop it, or choose another "Port". Then retry.',
    'give --path, or add --replace': 'give "Only these paths", or add --replace (Only the isthmus command has --replace.)',
  }
  for (const [text, wanted] of Object.entries(cases)) t.equal(withFieldNames(text), wanted, text)
})

t.test('a command stays as it is', async t => {
  for (const text of [
    'Write it as: isthmus import db@acme --listen 80',
    'It needs "isthmus sidecar --all".',
    'run:\n  isthmus share a --path /',
  ])
    t.equal(withFieldNames(text), text, text)
})
