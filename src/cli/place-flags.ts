/** Declares --node and --address, which set the node and the address under which a proxy registers its service. */
import { InvalidArgumentError, type Command } from 'commander'
import { isIP } from 'node:net'
import { isAnyAddress } from '../mesh/catalog/registration.ts'

function parseIp(text: string): string {
  if (isIP(text) === 0) throw new InvalidArgumentError('write an IP address.')
  if (isAnyAddress(text))
    throw new InvalidArgumentError('other hosts cannot dial it; leave the flag out to advertise the address of this host.')
  return text
}

export function withPlaceFlags(command: Command): Command {
  return command
    .option('--node <name>', 'node name of an agentless proxy; default: SERVICE--HOST')
    .option('--address <ip>', 'address to advertise; default: the local address that faces the server', parseIp)
}
