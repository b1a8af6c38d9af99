/** `isthmus kv export` and `kv import`: transfers keys as JSON in Consul's format, with exact flags and base64 values. */
import type { Command } from 'commander'
import { doing } from '../../../../api-client/errors.ts'
import { UserError } from '../../../../lib/user-error.ts'
import { agentCommand, readTextValue, say } from '../../../command.ts'
import type { CliContext } from '../../../context.ts'
import { fromBase64, keyPath, typedKey, pairsOf } from './api.ts'

interface Entry {
  key: string
  flags: number | string
  value: string
}

export function registerKvTransfer(kv: Command, context: CliContext): void {
  agentCommand(kv, 'export', 'Print all keys with a prefix as JSON', context, async call => {
    const prefix = typedKey(call.args[0] ?? '')
    const query = { recurse: '' }
    const answer = await doing('querying Consul agent', call.client.call('GET', keyPath(prefix), { query }, [404]))
    const found = pairsOf(call.client, answer)
    const entries = found.map(({ Key: key, Flags: flags, Value: value }): Entry => ({ key, flags, value: value ?? '' }))
    // Remove the quotes around long numbers. Keys and values cannot match, because their quotes are escaped.
    say(context, JSON.stringify(entries, undefined, '\t').replace(/^(\t\t"flags": )"(\d+)"/gm, '$1$2'))
  }).argument('[prefix]', 'prefix of the keys; default: all keys')

  agentCommand<{ prefix?: string }>(kv, 'import', 'Write the keys of an export', context, async call => {
    const [given, ...more] = call.args
    if (given === undefined) throw new UserError('Error! Missing DATA argument')
    if (more.length > 0) throw new UserError(`Too many arguments (expected 1, got ${call.args.length})`)
    const prefix = typedKey(call.flags.prefix ?? '').replace(/(?<=[^/])$/, '/')
    for (const { key, flags, body } of entriesOf(await readTextValue(given, 'the data', context))) {
      const name = `${prefix}${key}`
      const written = await doing(`writing to ${name}`, call.client.json('PUT', keyPath(name), { query: { flags }, body }))
      if (!written) throw new UserError(`Error! Did not write to ${name}`)
      say(context, `Imported: ${name}`)
    }
  })
    .argument('[data]', 'JSON, @file, or - for standard input')
    .option('--prefix <prefix>', 'prefix to add to every key')
}

/** Parses and checks all entries before any is written. */
function entriesOf(text: string): { key: string; flags: number | string; body: Buffer }[] {
  let value: unknown
  try {
    value = JSON.parse(text.replace(/("flags":\s*)(\d{16,})/g, '$1"$2"'))
  } catch (error) {
    throw new UserError(`Cannot unmarshal data: ${(error as Error).message}`, 1, { cause: error })
  }
  if (!Array.isArray(value)) throw new UserError('Cannot unmarshal data: not a list of {"key", "flags", "value"}')
  return value.map((each: unknown, i) => {
    const { key, flags = 0, value: encoded = '' } = (each ?? {}) as Partial<Entry>
    if (typeof key !== 'string' || key === '') throw new UserError(`Cannot unmarshal data: entry ${i} has no key`)
    if (!/^\d{1,20}$/.test(String(flags))) throw new UserError(`Cannot unmarshal data: the flags of ${key} are not a whole number`)
    const body = typeof encoded === 'string' ? fromBase64(encoded) : undefined
    if (body === undefined) throw new UserError(`Error base 64 decoding value for key ${key}`)
    return { key, flags, body }
  })
}
