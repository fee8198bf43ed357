-- Calls the library that ARGV[1] names with the further arguments. A library may raise an error for
-- any input. The script returns the property that is violated, or nil.
local checks = {}

-- JSON keeps 14 digits of a number.
local function is_same(a, b)
  if a == b then return true end
  if type(a) ~= type(b) then return false end
  if type(a) == 'number' then return math.abs(a - b) <= math.abs(a) * 1e-12 end
  if type(a) ~= 'table' then return false end

  for key, value in pairs(a) do
    if not is_same(value, b[key]) then return false end
  end
  for key in pairs(b) do
    if a[key] == nil then return false end
  end
  return true
end

function checks.cjson(text)
  local value = cjson.decode(text)
  local ok, again = pcall(cjson.decode, cjson.encode(value))
  if not (ok and is_same(value, again)) then return 'a value survives cjson' end
end

function checks.cmsgpack(bytes, limit, offset)
  local value = { bytes, { key = limit }, #bytes, -#bytes / 8 }
  local ok, again = pcall(cmsgpack.unpack, cmsgpack.pack(value))
  if not (ok and is_same(value, again)) then return 'a value survives cmsgpack' end

  pcall(cmsgpack.unpack_one, bytes, offset)
  pcall(cmsgpack.unpack_limit, bytes, limit, offset)
  -- This is no round trip, because packing cuts off deep tables.
  cmsgpack.pack(cmsgpack.unpack(bytes))
end

function checks.struct(format, bytes, offset)
  pcall(struct.size, format)
  pcall(struct.pack, format, offset, bytes, offset)
  struct.pack(format, struct.unpack(format, bytes, offset))
end

function checks.bit(number, count)
  for _, operation in pairs(bit) do pcall(operation, number, count) end

  number = bit.tobit(number)
  if bit.ror(bit.rol(number, count), count) ~= number then return 'ror undoes rol' end
  if bit.bswap(bit.bswap(number)) ~= number then return 'bswap undoes itself' end
end

function checks.pattern(text, pattern, replacement, start)
  local first, last = text:find(pattern, 1, true)
  if first and text:sub(first, last) ~= pattern then return 'a plain search finds its text' end
  if text:gsub(pattern, '%0') ~= text then return 'replacing matches by themselves changes nothing' end

  pcall(string.gsub, text, pattern, replacement, start)
  pcall(string.find, text, pattern, start)
  pcall(string.match, text, pattern, start)
  for _ in text:gmatch(pattern) do end
end

function checks.string(text, first, last)
  pcall(string.format, text, first, text, last, text)
  pcall(string.rep, text, first)
  pcall(unpack, { text, first, last }, first, last)
  table.concat({ text, first, last }, text, first, last)
end

local ok, violation = pcall(checks[ARGV[1]], ARGV[2], ARGV[3], ARGV[4], ARGV[5])
return ok and violation or nil
