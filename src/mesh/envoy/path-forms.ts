/**
 * Lets an Envoy authorize a path in the same forms as match/path.ts, without changing the path that the app gets. A Lua script computes the
 * forms, and runs only for a path whose forms may differ.
 */
import { refusalHeader } from '../failures/refusal-header.ts'

/** Printable ASCII without escapes, backslashes, parameters, empty segments, or segments that begin with a dot. */
export const plainPath = String.raw`(?:/[!"$&-\-0-:<-\[\]-~][!"$&-.0-:<-\[\]-~]*)*/?`

/**
 * Namespace of the metadata that the script sets. It has each form of the path as decoded text (see match/text.ts), and as sent in
 * `FORM_sent`. `skip_FORM` is true if a form equals the previous one.
 */
export const pathMetadata = 'isthmus.path'

export const pathScript = String.raw`
local function character(hex) return string.char(tonumber(hex, 16)) end

local function without_dot_segments(path)
  local kept, last = {}, ''
  for segment in (path .. '/'):gmatch('([^/]*)/') do
    last = segment
    if segment == '..' then kept[math.max(#kept, 1)] = nil
    elseif segment ~= '' and segment ~= '.' then kept[#kept + 1] = segment end
  end
  local is_directory = #kept > 0 and (last == '' or last == '.' or last == '..')
  return '/' .. table.concat(kept, '/') .. (is_directory and '/' or '')
end

local tail = '[\128-\191]'
local characters = {
  '^[%z\1-\127]+', '^[\194-\223]' .. tail, '^\224[\160-\191]' .. tail, '^[\225-\236\238\239]' .. tail:rep(2), '^\237[\128-\159]' .. tail,
  '^\240[\144-\191]' .. tail:rep(2), '^[\241-\243]' .. tail:rep(3), '^\244[\128-\143]' .. tail:rep(2),
}

local function text_of(path)
  local bytes, parts, at = path:gsub('%%([89A-Fa-f]%x)', character), {}, 1
  while at <= #bytes do
    local found
    for _, pattern in ipairs(characters) do found = found or bytes:match(pattern, at) end
    local code = bytes:byte(at)
    parts[#parts + 1] = found or string.char(192 + math.floor(code / 64), 128 + code % 64)
    at = at + (found and #found or 1)
  end
  return table.concat(parts)
end

-- Returns nothing for a malformed path.
local function forms_of(raw)
  local normalised = without_dot_segments((raw:gsub('%%(%x%x)', function(hex)
    return character(hex):match('[A-Za-z0-9._~-]') or '%' .. hex:upper()
  end)))
  local decoded = normalised:gsub('%%(%x%x)', character):gsub('\\', '/'):gsub('//+', '/')
  if raw:find('#') or raw:find('%%00') or raw:gsub('%%%x%x', ''):find('%%') or (decoded .. '/'):find('/%.%.?[/;]') then return end
  return decoded, normalised
end

function envoy_on_request(request)
  local raw = request:headers():get(':path'):match('^[^?]*')
  local decoded, normalised = forms_of(raw)
  local bare = forms_of((raw:gsub(';[^/]*', '')))
  if not (decoded and bare) then request:respond({ [':status'] = '400', ['${refusalHeader}'] = 'reason=malformed-path' }, 'malformed request path') end
  local metadata = request:streamInfo():dynamicMetadata()
  for form, path in pairs({ raw = raw, normalised = normalised, decoded = decoded, bare = bare }) do
    metadata:set('${pathMetadata}', form, text_of(path))
    metadata:set('${pathMetadata}', form .. '_sent', path:find('[\128-\255]') and text_of(path) or path)
  end
  metadata:set('${pathMetadata}', 'skip_normalised', raw == normalised)
  metadata:set('${pathMetadata}', 'skip_decoded', normalised == decoded)
  metadata:set('${pathMetadata}', 'skip_bare', bare == decoded)
end
`
