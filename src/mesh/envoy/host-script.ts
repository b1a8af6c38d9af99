/**
 * Lua filters with which an Envoy rewrites a request's Host, by the rules of match/host-rewrite.ts. They must come after the authorization
 * filters.
 */
import {
  foreignHost,
  pageHeaders,
  requestListHeaders,
  requestUrlHeaders,
  responseListHeaders,
  responseUrlHeaders,
} from '../match/host-rewrite.ts'
import { extension, typed, type Json } from './forms.ts'

const list = (names: readonly string[]) => `ipairs({ '${names.join("', '")}' })`

const filterName = 'isthmus.host'

/** Returns a filter that rewrites the Host of every request on a listener. */
export function hostFilter(host: string): Json {
  const inline_string = scriptOf(host, "headers:replace(':authority', host)")
  return extension(filterName, 'filters.http.lua.v3.Lua', { default_source_code: { inline_string } })
}

/** Members of a weighted cluster whose requests get this Host. Its listener needs `filtersForHosts`. */
export function withHost(host: string): Json {
  const script = typed('filters.http.lua.v3.LuaPerRoute', { source_code: { inline_string: scriptOf(host) } })
  return { host_rewrite_literal: host, typed_per_filter_config: { [filterName]: script } }
}

export function setsHost(routes: readonly Json[]): boolean {
  const all = routes as readonly { route?: { weighted_clusters?: { clusters: Json[] } } }[]
  return all.some(({ route }) => route?.weighted_clusters?.clusters.some(each => 'host_rewrite_literal' in each))
}

/** Returns the filter that `withHost` needs. It does not clear the route cache, so a request keeps the route that was authorized. */
export function filtersForHosts(isNeeded: boolean): Json[] {
  // The compiled Envoy API lacks `clear_route_cache`, so the message is sent as a TypedStruct, which Envoy parses itself.
  const typed_config = {
    '@type': 'type.googleapis.com/xds.type.v3.TypedStruct',
    type_url: typed('filters.http.lua.v3.Lua')['@type'],
    value: { clear_route_cache: false },
  }
  return isNeeded ? [{ name: filterName, typed_config }] : []
}

/** `host` has passed `isHostHeader`, so it needs no escapes. */
function scriptOf(host: string, replacement = ''): string {
  return `
local host = '${host}'

local function moved(url, from, to)
  local scheme, authority, rest = url:match('^(%a*:?)//([^/?#]+)(.*)$')
  local default_port = scheme and ({ [''] = ':80$', ['http:'] = ':80$', ['https:'] = ':443$', ['ws:'] = ':80$', ['wss:'] = ':443$' })[scheme:lower()]
  if default_port and authority:lower():gsub(default_port, '') == from:lower():gsub(default_port, '') then
    return scheme .. '//' .. to .. rest
  end
end

local function moved_in_list(text, from, to)
  return (text:gsub('()(%a*:?//[%w_.:%[%]-]+)()', function(start, url, stop)
    local before = ' ' .. text:sub(math.max(start - 5, 1), start - 1):lower()
    local is_start = before:find('[%s<"\\',;]$') or before:find('[%s;,]url=$')
    return is_start and not text:find('^[^%s/?#>"\\',;]', stop) and moved(url, from, to) or nil
  end))
end

local function edit(headers, name, change)
  if not headers:get(name) then return end
  local values = {}
  for key, value in pairs(headers) do
    if key == name then values[#values + 1] = change(value) or value end
  end
  headers:remove(name)
  for _, value in ipairs(values) do headers:add(name, value) end
end

local function covers(domain, authority)
  return ('.' .. authority:lower():gsub(':%d+$', '')):sub(-#domain - 1) == '.' .. domain
end

local function for_caller(cookie, asked)
  local domain = cookie:lower():match('.*;%s*domain%s*=%s*%.?([^;%s]+)')
  if not domain or not covers(domain, host) or (covers(domain, asked) and domain:find('%.')) then return cookie end
  return (cookie:gsub(';%s*[Dd][Oo][Mm][Aa][Ii][Nn]%s*=[^;]*', ''))
end

function envoy_on_request(request)
  local headers = request:headers()
  local asked = headers:get(':authority') or ''
  request:streamInfo():dynamicMetadata():set('isthmus.host', 'asked', asked)
  ${replacement}
  for _, name in ${list(pageHeaders)} do
    edit(headers, name, function(url) return moved(url, asked, host) or moved(url, host, '${foreignHost}') end)
  end
  for _, name in ${list(requestUrlHeaders)} do edit(headers, name, function(url) return moved(url, asked, host) end) end
  for _, name in ${list(requestListHeaders)} do edit(headers, name, function(text) return moved_in_list(text, asked, host) end) end
  if (headers:get('x-forwarded-host') or ''):lower() == asked:lower() then headers:replace('x-forwarded-host', host) end
  if headers:get('x-forwarded-port') == (asked:match(':(%d+)$') or '443') then headers:remove('x-forwarded-port') end
end

function envoy_on_response(response)
  local headers, noted = response:headers(), response:streamInfo():dynamicMetadata():get('isthmus.host')
  if not noted then return end
  local asked = noted.asked
  for _, name in ${list(responseUrlHeaders)} do edit(headers, name, function(url) return moved(url, host, asked) end) end
  for _, name in ${list(responseListHeaders)} do edit(headers, name, function(text) return moved_in_list(text, host, asked) end) end
  edit(headers, 'set-cookie', function(cookie) return for_caller(cookie, asked) end)
end
`
}
