/**
 * Lets a calling Envoy retry a request of any method if the server's sidecar could not connect to its app. The Envoy asks for that report
 * with a request header, and hides the report from its own client. The two values differ, so an app that echoes headers causes no retry.
 */
import { unreachedHeader as name } from '../config/header-names.ts'
import type { Json } from './forms.ts'

const setTo = (value: string) => [{ header: { key: name, value }, append_action: 'OVERWRITE_IF_EXISTS_OR_ADD' }]

/** Fields of the caller's virtual host. */
export const askingForUnreached = { request_headers_to_add: setTo('?'), response_headers_to_remove: [name] }

/** Fields of the caller's retry policy. */
export const retryingUnreached = { retriable_headers: [{ name, string_match: { exact: '1' } }] }

const filters = [{ response_flag_filter: { flags: ['UF'] } }, { header_filter: { header: { name, present_match: true } } }]

/** Fields of the server's HTTP connection manager. */
export const reportingUnreached: Json = {
  local_reply_config: { mappers: [{ filter: { and_filter: { filters } }, headers_to_add: setTo('1') }] },
}
