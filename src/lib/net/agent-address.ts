/** How a program reaches an agent: a proxy, a watch, or a program that embeds both. */
import type { ClientTls } from '../tls/client-tls.ts'

export interface AgentAddress {
  /** `http://127.0.0.1:8500`, `https://…` or `unix:///path/to/socket`. */
  url: string
  token?: string | undefined
  /** File with the token, as an alternative to `token`. It is read for each request. */
  tokenFile?: string | undefined
  /** `user:password` for a reverse proxy in front of the agent. */
  basicAuth?: string | undefined
  /** TLS settings for a URL with `https://`. */
  tls?: ClientTls | undefined
  /** For a proxy: the node that it is registered on, if that is not the agent's own. For a proxy without an agent, the id of that node. */
  node?: string | undefined
  /** The admin partition. Default: the partition of the token, or else that of the agent. */
  partition?: string | undefined
}
