/** The flags that say on which node, and under which address, a proxy registers its service. */
import { InvalidArgumentError, type Command } from 'commander'
import { isIP } from 'node:net'

function parseIp(text: string): string {
  if (isIP(text) === 0) throw new InvalidArgumentError('write an IP address.')
  return text
}

export function withPlaceFlags(command: Command): Command {
  return command
    .option('--node <name>', 'name of the node of its own that the service gets at the server; default: after the service and this host')
    .option('--address <ip>', 'address under which others reach the proxy; default: that of this host on the way to the server', parseIp)
}
