/** Declares the flags that tell a command how to reach its agent, such as --http-addr and --token. */
import type { Command } from 'commander'
import type { HttpFlags } from '../api-client/settings.ts'
import { shellWord } from '../lib/text/shell-word.ts'
import { partitionOption } from './partition-flag.ts'

/**
 * Returns the flags to append to a suggested command so that it reaches the same agent. The text begins with a space unless it is empty.
 * Tokens and passwords are left out, because terminal output is often logged and shared.
 */
export function addressFlags(flags: HttpFlags): string {
  const given = [
    ['--http-addr', flags.httpAddr?.replace(/^([a-z]+:\/\/)?[^/]*@/i, '$1')],
    ['--ca-file', flags.caFile],
    ['--ca-path', flags.caPath],
    ['--client-cert', flags.clientCert],
    ['--client-key', flags.clientKey],
    ['--tls-server-name', flags.tlsServerName],
    ['--datacenter', flags.datacenter],
    ['--partition', flags.partition || undefined],
  ] as const
  return given.map(([flag, value]) => (value === undefined ? '' : ` ${flag} ${shellWord(value)}`)).join('')
}

export const connectionHeading = 'Connection to the agent:'

export function withHttpFlags(command: Command): Command {
  return command
    .optionsGroup(connectionHeading)
    .option('--http-addr <address>', 'agent address: host:port, http(s)://host:port or unix:///path (ISTHMUS_HTTP_ADDR, CONSUL_HTTP_ADDR)')
    .option(
      '--token <token>',
      'ACL token; prefer --token-file, ISTHMUS_HTTP_TOKEN or CONSUL_HTTP_TOKEN, because other users can see arguments',
    )
    .option('--token-file <file>', 'file that holds the token (ISTHMUS_HTTP_TOKEN_FILE, CONSUL_HTTP_TOKEN_FILE)')
    .option('--ca-file <file>', 'CA that signed the certificate of the agent (ISTHMUS_CACERT, CONSUL_CACERT)')
    .option('--ca-path <dir>', 'directory of CA files (ISTHMUS_CAPATH, CONSUL_CAPATH)')
    .option('--client-cert <file>', 'client certificate for the agent (ISTHMUS_CLIENT_CERT, CONSUL_CLIENT_CERT)')
    .option('--client-key <file>', 'private key of the client certificate (ISTHMUS_CLIENT_KEY, CONSUL_CLIENT_KEY)')
    .option('--tls-server-name <name>', 'name to expect in the certificate of the agent (ISTHMUS_TLS_SERVER_NAME, CONSUL_TLS_SERVER_NAME)')
    .option('--datacenter <name>', 'datacenter to query; default: that of the agent')
    .addOption(partitionOption())
    .option('--stale', 'allow a stale response from any server')
    .optionsGroup('')
}
