/** Declares the flags of `consul agent` that each set a configuration key. Their values are validated when the configuration is loaded. */
import { Option, type Command } from 'commander'
import { collectTexts, wholeNumber } from '../../../command.ts'

/** A flag and the configuration key that it sets. A key inside a block is written `block.key`. */
interface SettingFlag {
  flag: string
  key: string
  read?: (text: string, before?: never) => unknown
  /** Description in the help. A flag without one is hidden: isthmus ignores it, and the agent logs a warning. */
  what?: string
}

const settings: readonly SettingFlag[] = [
  { flag: '--server', key: 'server', what: 'run as a server; otherwise an agent that joins others is a client' },
  { flag: '--no-server', key: 'server' },
  {
    flag: '--join <token>',
    key: 'join_token',
    read: collectTexts,
    what: 'join a cluster with a join token, or @FILE',
  },
  { flag: '--partition <name>', key: 'partition', what: 'admin partition of a client; default: that of its join token' },
  { flag: '--retry-join <address>', key: 'retry_join', read: collectTexts, what: 'server to join as its client; repeatable' },
  { flag: '--retry-interval <duration>', key: 'retry_interval', what: 'delay between join attempts' },
  { flag: '--retry-max <number>', key: 'retry_max', read: wholeNumber, what: 'number of attempts to join; 0: no limit' },
  { flag: '--encrypt <key>', key: 'encrypt', what: 'shared key for joining without a token; create it with isthmus keygen' },
  { flag: '--server-port <port>', key: 'ports.server', read: Number, what: 'port for client agents; -1 disables it' },
  { flag: '--bootstrap', key: 'bootstrap', what: 'start as a single server, even if others are listed' },
  {
    flag: '--bootstrap-expect <number>',
    key: 'bootstrap_expect',
    read: wholeNumber,
    what: '1: start as a single server; more: requires store.etcd',
  },
  {
    flag: '--secure',
    key: 'secure',
    what: 'serve HTTPS only, enforce ACLs, and give this user a management token; default for a new cluster',
  },
  { flag: '--https-port <port>', key: 'ports.https', read: Number, what: 'port of the HTTP API over TLS' },
  { flag: '--advertise-wan <ip>', key: 'advertise_addr_wan', what: 'address for peers, if different from --advertise' },
  {
    flag: '--allow-write-http-from <cidr>',
    key: 'http_config.allow_write_http_from',
    read: collectTexts,
    what: 'network whose clients may write; repeatable',
  },
  { flag: '--auto-reload-config', key: 'auto_reload_config', what: 'reload configuration files when they change' },
  { flag: '--default-query-time <duration>', key: 'default_query_time', what: 'default wait time of blocking queries' },
  { flag: '--max-query-time <duration>', key: 'max_query_time', what: 'maximum wait time of blocking queries' },
  {
    flag: '--enable-script-checks',
    key: 'enable_script_checks',
    what: 'run script checks from configuration files, and from the API while ACLs deny by default',
  },
  { flag: '--enable-local-script-checks', key: 'enable_local_script_checks', what: 'run script checks from configuration files' },
  { flag: '--log-file <path>', key: 'log_file', what: 'also write the log to this file' },
  { flag: '--log-json', key: 'log_json', what: 'log in JSON' },
  { flag: '--log-rotate-bytes <number>', key: 'log_rotate_bytes', read: wholeNumber, what: 'start a new log file at this size' },
  { flag: '--log-rotate-duration <duration>', key: 'log_rotate_duration', what: 'start a new log file after this time' },
  { flag: '--log-rotate-max-files <number>', key: 'log_rotate_max_files', read: Number, what: 'number of old log files to keep' },
  { flag: '--syslog', key: 'enable_syslog', what: 'also log to syslog' },
  { flag: '--disable-host-node-id', key: 'disable_host_node_id' },
  { flag: '--disable-keyring-file', key: 'disable_keyring_file' },
  { flag: '--join-wan <address>', key: 'start_join_wan', read: collectTexts },
  { flag: '--non-voting-server', key: 'non_voting_server' },
  { flag: '--primary-gateway <address>', key: 'primary_gateways', read: collectTexts },
  { flag: '--protocol <number>', key: 'protocol', read: wholeNumber },
  { flag: '--raft-protocol <number>', key: 'raft_protocol', read: wholeNumber },
  { flag: '--read-replica', key: 'read_replica' },
  { flag: '--rejoin', key: 'rejoin_after_leave' },
  { flag: '--retry-interval-wan <duration>', key: 'retry_interval_wan' },
  { flag: '--retry-join-wan <address>', key: 'retry_join_wan', read: collectTexts },
  { flag: '--retry-max-wan <number>', key: 'retry_max_wan', read: wholeNumber },
  { flag: '--segment <name>', key: 'segment' },
  { flag: '--serf-lan-allowed-cidrs <cidr>', key: 'serf_lan_allowed_cidrs', read: collectTexts },
  { flag: '--serf-lan-bind <ip>', key: 'serf_lan' },
  { flag: '--serf-lan-port <port>', key: 'ports.serf_lan', read: Number },
  { flag: '--serf-wan-allowed-cidrs <cidr>', key: 'serf_wan_allowed_cidrs', read: collectTexts },
  { flag: '--serf-wan-bind <ip>', key: 'serf_wan' },
  { flag: '--serf-wan-port <port>', key: 'ports.serf_wan', read: Number },
  { flag: '--ui-content-path <path>', key: 'ui_config.content_path' },
  { flag: '--ui-dir <dir>', key: 'ui_config.dir' },
]

export function withSettingFlags(command: Command): void {
  for (const { flag, read, what } of settings) {
    const option = new Option(flag, what)
    if (read) option.argParser((text, before: unknown) => read(text, before as never))
    command.addOption(what === undefined ? option.hideHelp() : option)
  }
}

/** The given flags as a configuration fragment. */
export function settingsOf(flags: Readonly<Record<string, unknown>>): Record<string, unknown> {
  const fragment: Record<string, unknown> = {}
  for (const { flag, key } of settings) {
    const value = flags[new Option(flag).attributeName()]
    if (value === undefined) continue
    if (key === 'join_token') {
      Object.assign(fragment, joinFragment(value as string[]))
      continue
    }
    const [block, inner] = key.split('.') as [string, string?]
    fragment[block] = inner === undefined ? value : { ...(fragment[block] as object | undefined), [inner]: value }
  }
  return fragment
}

/** `--join` accepts a join token and, like Consul's flag of that name, server addresses. */
function joinFragment(values: readonly string[]): Record<string, unknown> {
  const token = values.findLast(isJoinToken)
  const addresses = values.filter(each => !isJoinToken(each))
  return { ...(token !== undefined && { join_token: token }), ...(addresses.length > 0 && { start_join: addresses }) }
}

/**
 * Distinguishes a join token, or `@FILE`, from a server address. A token is longer than the 63 characters that a host name may have without
 * a dot.
 */
function isJoinToken(text: string): boolean {
  return text.startsWith('@') || /^[\w+/=\s-]{64,}$/.test(text)
}
