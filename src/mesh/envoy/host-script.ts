/** The filter with which an Envoy gives its app another Host, by the rules of match/host-rewrite.ts. It must follow the filters that authorize. */
import { foreignHost, requestUrlHeaders, responseUrlHeaders } from '../match/host-rewrite.ts'
import { extension, type Json } from './forms.ts'

const list = (names: readonly string[]) => `ipairs({ '${names.join("', '")}' })`

/** `host` has passed `isHostHeader`, so it needs no escapes. */
export function hostFilter(host: string): Json {
  const inline_string = `
local host = '${host}'

local function moved(url, from, to)
  local scheme, authority, rest = url:match('^(%a*:?)//([^/?#]+)(.*)$')
  local default_port = scheme and ({ [''] = ':80$', ['http:'] = ':80$', ['https:'] = ':443$' })[scheme:lower()]
  if default_port and authority:lower():gsub(default_port, '') == from:lower():gsub(default_port, '') then
    return scheme .. '//' .. to .. rest
  end
end

function envoy_on_request(request)
  local headers = request:headers()
  local asked = headers:get(':authority') or ''
  request:streamInfo():dynamicMetadata():set('isthmus.host', 'asked', asked)
  headers:replace(':authority', host)
  for _, name in ${list(requestUrlHeaders)} do
    local url = headers:get(name)
    local changed = url and (moved(url, asked, host) or moved(url, host, '${foreignHost}'))
    if changed then headers:replace(name, changed) end
  end
  if (headers:get('x-forwarded-host') or ''):lower() == asked:lower() then headers:replace('x-forwarded-host', host) end
end

function envoy_on_response(response)
  local headers, noted = response:headers(), response:streamInfo():dynamicMetadata():get('isthmus.host')
  for _, name in ${list(responseUrlHeaders)} do
    local url = noted and headers:get(name)
    local changed = url and moved(url, host, noted.asked)
    if changed then headers:replace(name, changed) end
  end
end
`
  return extension('isthmus.host', 'filters.http.lua.v3.Lua', { default_source_code: { inline_string } })
}
