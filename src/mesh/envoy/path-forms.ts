/**
 * Lets an Envoy authorize a path in the same forms as match/path.ts, without changing the path that the app gets. A Lua script computes the
 * forms, and runs only for a path whose forms may differ.
 */
import { refusalHeader } from '../failures/refusal-header.ts'
import { derivedForms, precedingForms } from '../match/path.ts'

/** Printable ASCII without escapes, backslashes, parameters, empty segments, or segments that begin with a dot. */
export const plainPath = String.raw`(?:/[!"$&-\-0-:<-\[\]-~][!"$&-.0-:<-\[\]-~]*)*/?`

/**
 * Namespace of the metadata that the script sets. It has each form of the path as decoded text (see match/text.ts), and as sent in
 * `FORM_sent`. `skip_FORM` is true if a form equals its preceding form.
 */
export const pathMetadata = 'isthmus.path'

export const pathScript = String.raw`
local function character(hex) return string.char(tonumber(hex, 16)) end

local function without_dot_segments(path)
  local kept, last = {}, ''
  for segment in path:gmatch('/([^/]*)') do
    last = segment
    if segment == '..' then kept[math.max(#kept, 1)] = nil
    elseif segment ~= '.' then kept[#kept + 1] = segment end
  end
  if last == '.' or last == '..' then kept[#kept + 1] = '' end
  return '/' .. table.concat(kept, '/')
end

local function cleaned(path) return (without_dot_segments(path):gsub('//+', '/')) end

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

local function decoded_only(characters, path)
  return (path:gsub('%%(%x%x)', function(hex) return character(hex):match(characters) or '%' .. hex:upper() end))
end

local function decoded(path) return decoded_only('[%z\1-\127]', path) end
local function with_slashes(path) return (path:gsub('\\', '/')) end
local function without_parameters(path) return (path:gsub(';[^/]*', '')) end

-- Returns nothing for a malformed path.
local function forms_of(raw)
  if raw:find('#') or raw:find('%%00') or raw:gsub('%%%x%x', ''):find('%%') or raw:find('[\1-\127][\133\160]+$') then return end
  local unescaped, lower = decoded(raw), raw:lower()
  local is_disputed = lower:find('//') or lower:find('[\\;]') or lower:find('%%2[f5]') or lower:find('%%5c') or lower:find('%%3b')
  if is_disputed and (decoded(unescaped) .. '/'):find('[/\\]%.%.[/\\;]') then return end
  local normalised = cleaned(decoded_only('[A-Za-z0-9._~-]', raw))
  if (decoded(normalised) .. '/'):find('[/\\]%.[/\\;]') then return end
  return {
    raw = raw,
    normalised = normalised,
    decoded = cleaned(unescaped),
    unescaped = unescaped,
    bare = cleaned(decoded(without_parameters(raw))),
    loose = cleaned(without_parameters(with_slashes(unescaped))),
    url = without_dot_segments(decoded((with_slashes(raw):gsub('^//+[^/]*', '')))),
  }
end

local preceding = { ${derivedForms.map(form => `${form} = '${precedingForms[form]}'`).join(', ')} }

function envoy_on_request(request)
  local forms = forms_of(request:headers():get(':path'):match('^[^?]*'))
  if not forms then request:respond({ [':status'] = '400', ['${refusalHeader}'] = 'reason=malformed-path' }, 'malformed request path') end
  local metadata = request:streamInfo():dynamicMetadata()
  for form, path in pairs(forms) do
    metadata:set('${pathMetadata}', form, text_of(path))
    metadata:set('${pathMetadata}', form .. '_sent', path:find('[\128-\255]') and text_of(path) or path)
    metadata:set('${pathMetadata}', 'skip_' .. form, path == forms[preceding[form]])
  end
end
`
