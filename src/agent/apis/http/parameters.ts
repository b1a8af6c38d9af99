/** All query parameters of the API by name, with their descriptions for the OpenAPI document. Each route lists those it takes. */
import type { JsonSchema } from '../../../lib/text/wire-schema.ts'

interface Parameter {
  what: string
  schema: JsonSchema
}

const text: JsonSchema = { type: 'string' }
/** A parameter that is true if present, whatever its value. */
const flag: JsonSchema = { type: 'string', enum: ['', 'true'] }
const index: JsonSchema = { type: 'integer', minimum: 0 }
const bool: JsonSchema = { type: 'boolean' }
const texts: JsonSchema = { type: 'array', items: { type: 'string' } }

export const parameters = {
  acquire: { what: 'lock the key for this session', schema: text },
  address: { what: "a server's address", schema: text },
  after: { what: 'only records with a greater index', schema: index },
  authmethod: { what: 'only tokens created by this auth method', schema: text },
  by: { what: 'whether the names are sources or destinations', schema: { type: 'string', enum: ['source', 'destination'] } },
  cached: { what: 'allow an answer from the agent cache', schema: flag },
  cas: { what: 'write only if the stored index equals this one; 0: only if nothing is stored', schema: index },
  causes: { what: 'lists the problems as `isthmus status` does: with those of shares, and without consequences', schema: flag },
  extended: { what: "add isthmus's own fields to Consul's; why always has them", schema: flag },
  'compile-dc': { what: 'compile the chain as seen from this datacenter', schema: text },
  connect: { what: 'return mesh endpoints instead of service instances', schema: bool },
  consistent: { what: 'verify leadership before reading', schema: flag },
  contents: { what: 'add counts of its contents', schema: flag },
  dc: { what: "the datacenter; only the agent's own is served", schema: text },
  denied: { what: 'include calls that were denied because no intention allows them', schema: flag },
  destination: { what: "an intention's destination", schema: text },
  enable: { what: 'true to switch on, false to switch off', schema: bool },
  expanded: { what: 'include the linked policies and roles', schema: flag },
  failed: { what: 'only requests that were denied or failed', schema: flag },
  filter: { what: 'a go-bexpr expression that selects entries of the list', schema: text },
  flags: { what: '64 bits that clients may use freely', schema: index },
  force: { what: 'also if it is not empty', schema: flag },
  format: { what: 'the format of the response', schema: text },
  freshness: { what: 'include the age of each imported service', schema: flag },
  hash: { what: 'ContentHash of the last response: wait until it changes', schema: text },
  header: { what: 'NAME:VALUE, a header of the request to explain', schema: texts },
  host: { what: 'a mesh name, an imported host name or a virtual address', schema: text },
  id: { what: "a server's id", schema: text },
  index: { what: 'X-Consul-Index of the last response: wait until it increases', schema: index },
  'k8s-namespace': { what: 'only services of this Kubernetes namespace', schema: text },
  'joined-host': { what: 'the joined host whose eviction deletes the token', schema: text },
  'key-proof': { what: 'proof that the caller has the cluster key, as "isthmus snapshot restore" makes it', schema: text },
  keys: { what: 'return only the names of keys', schema: flag },
  kind: { what: 'the kind of the service or record', schema: text },
  'large-packets': { what: 'also tests whether the path carries large packets', schema: flag },
  leader: { what: 'read from the leader, even if stale reads are the default', schema: flag },
  limit: { what: 'maximum number of results', schema: index },
  logjson: { what: 'return log lines as JSON', schema: flag },
  loglevel: { what: 'lowest severity to return', schema: text },
  max_stale: { what: 'maximum staleness of the response', schema: text },
  method: { what: 'method of the request to explain', schema: text },
  name: { what: 'the name of what to select', schema: texts },
  near: { what: 'what is on this node comes first; _agent means the node of the agent that is asked', schema: text },
  node: { what: 'a regular expression for names of nodes', schema: text },
  'node-meta': { what: 'key:value that the metadata of the node must have', schema: texts },
  note: { what: 'output to record for the check', schema: text },
  partition: { what: 'the admin partition; default: that of the token, or of the agent', schema: text },
  passing: { what: 'only instances whose checks are all passing', schema: text },
  peer: { what: 'services imported from this peer', schema: text },
  sg: { what: 'instances in the first healthy member of this sameness group; also spelled sameness-group', schema: text },
  path: { what: 'path of the request to explain, with its query', schema: text },
  'path-prefix': { what: 'only requests with this path prefix', schema: text },
  pem: { what: 'return only the PEM certificates', schema: bool },
  policy: { what: 'only results linked to the policy with this id', schema: text },
  pretty: { what: 'indent the JSON', schema: flag },
  prune: { what: 'also remove the node from the list of members', schema: flag },
  'proxy-node': { what: 'name of the node of the proxy, or id of a proxy without an agent; default: the node of the agent', schema: text },
  raw: { what: 'return only the value, as bytes', schema: flag },
  reason: { what: 'the reason, for the log and the check output', schema: text },
  recurse: { what: 'all keys with this prefix', schema: flag },
  'refused-keys': { what: 'also accepts the refused keys of the peer again', schema: flag },
  release: { what: 'unlock the key, held by this session', schema: text },
  'replace-existing-checks': { what: 'remove checks of the service that the request does not contain', schema: flag },
  role: { what: 'only results linked to the role with this id', schema: text },
  segment: { what: 'a network segment; there are none', schema: text },
  separator: { what: 'return names only up to the first occurrence of this text', schema: text },
  service: { what: 'a regular expression for names of services', schema: text },
  servicename: { what: 'only tokens with the identity of this service', schema: text },
  source: { what: "an intention's source", schema: text },
  'source-type': { what: 'the type of source; only consul exists', schema: text },
  stale: { what: 'allow any server to answer', schema: flag },
  strict: { what: 'refuse unknown words in the rules of a policy', schema: flag },
  tag: { what: 'a tag that the instances must have', schema: texts },
  url: { what: 'a request to an ingress or API gateway, such as https://shop.example.com/items', schema: text },
  view: { what: 'a view of the web UI, as VERSION:NAME', schema: texts },
  wait: { what: 'maximum time to wait, such as 10s', schema: { type: 'string', pattern: '^[0-9]{1,4}(ms|s)$' } },
  'with-deleted': { what: 'also restore the tokens and peerings that this cluster has deleted', schema: flag },
  'without-key': { what: 'leave the secrets sealed, also for a management token', schema: flag },
  wan: { what: 'list members of the WAN', schema: flag },
} as const satisfies Record<string, Parameter>

export type ParameterName = keyof typeof parameters
