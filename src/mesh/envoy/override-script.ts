/**
 * Lets an Envoy notice the headers and parameters that replace a request's method or path (match/overrides.ts). It cannot authorize what
 * they name, so its RBAC rules deny such a request if the caller's permissions limit that part. RBAC alone would need over a hundred
 * matchers for each caller, because of the spellings of the names.
 */
import { overrideEffects } from '../match/overrides.ts'

/** Namespace of the metadata that the script sets. `methods` and `paths` are true if the request may replace that part. */
export const overrideMetadata = 'isthmus.overrides'

/** Extends a Lua script, which may define `envoy_on_request`. */
export function notingOverrides(script = ''): string {
  return String.raw`${script}
local effects = { ${[...overrideEffects].map(([name, effect]) => `['${name}'] = '${effect}'`).join(', ')} }
local after_overrides = envoy_on_request

local function has_method_parameter(query)
  for name in query:gmatch('[?&;]([^&;=]+)=[^&;]') do
    name = name:gsub('%+', ' '):gsub('%%(%x%x)', function(hex) return string.char(tonumber(hex, 16)) end)
    if (name .. '['):find('^ *[_.]method[%[%z]') then return true end
  end
  return false
end

-- A proxy that has cut a prefix from the path still names it. That is harmless if no form of the path contains it.
local function may_contain(path, prefix)
  return path:find('[^%w/_.~-]') or path:find('/[/.]') or prefix:find('[^%w/_.~-]') or path:find((prefix:gsub('/$', '')), 1, true)
end

function envoy_on_request(request)
  local headers, found = request:headers(), {}
  local path, query = (headers:get(':path') or ''):match('^([^?]*)(.*)')
  for name, value in pairs(headers) do
    local effect = value ~= '' and effects[(name:gsub('[_.]', '-'))]
    if effect == 'prefix' and (value == '/' or not may_contain(path, value)) then effect = nil end
    if effect then found[effect] = true end
  end
  local method, has_other_method = headers:get(':method'):upper(), found.method or has_method_parameter(query)
  local moves = found.destination and (has_other_method or method == 'MOVE' or method == 'COPY')
  local metadata = request:streamInfo():dynamicMetadata()
  metadata:set('${overrideMetadata}', 'methods', has_other_method or found.source or false)
  metadata:set('${overrideMetadata}', 'paths', found.path or found.prefix or found.source or moves or false)
  if after_overrides then after_overrides(request) end
end
`
}
