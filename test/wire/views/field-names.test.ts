// Errors in a form name its fields in place of the flags of a command.
import t from 'tap'
import { multiError } from '../../../src/lib/errors.ts'
import { advised, commandsIn, isthmus, plainText } from '../../../src/lib/text/advice.ts'
import { Refusal, withFieldNames } from '../../../src/wire/views/field-names.ts'

t.test('a flag becomes the label of its field', async t => {
  const cases = {
    'Allow it, or add: --source-address 127.0.0.6': 'Allow it, or add: 127.0.0.6 in "Source address"',
    'to allow only one, add: --host-header NAME': 'to allow only one, add: "Host header"',
    'Share the app with its CA in --app-ca FILE.': 'Share the app with its CA in "Trusted certificates".',
    'or share it with --app tcp://a.example:443.': 'or share it with tcp://a.example:443 in "Address".',
    'Stop it, or choose another --listen. Then retry.': 'Stop it, or choose another "Port". Then retry.',
    'give --path, or add --replace': 'give "Only these paths", or add --replace (Only the isthmus command has --replace.)',
  }
  for (const [text, wanted] of Object.entries(cases)) t.equal(withFieldNames(text), wanted, text)
})

t.test('a listed command stays as it is, and the same flag outside it does not', async t => {
  const advice = advised`Choose another --listen, or run "${isthmus`import db@acme --listen 80 --replace`}".`
  t.equal(
    withFieldNames(plainText(advice), commandsIn(advice)),
    'Choose another "Port", or run "isthmus import db@acme --listen 80 --replace".',
  )
})

t.test("a form shows the problems of an entry without Consul's count and bullets", async t => {
  const { message } = new Refusal(multiError(['Name is required', 'Port is invalid']), { status: 400, headers: [] })
  t.equal(message, 'Name is required\nPort is invalid')
})
