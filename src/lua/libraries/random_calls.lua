-- Makes random calls of one kind, and returns a line for each with its arguments and results.
-- It also runs in Redis: redis-cli --eval random_calls.lua , KIND SEED COUNT
local seed, lines = tonumber(ARGV[2]), {}

local function random(n)
  seed = seed * 48271 % 2147483647
  return seed % n + 1
end

local function pick(...) return (select(random(select('#', ...)), ...)) end

local function join(most, ...)
  local text = ''
  for _ = 2, random(most + 1) do text = text .. pick(...) end
  return text
end

local function show(value)
  if type(value) == 'string' then return ('%q'):format(value) end
  if type(value) == 'number' then return value ~= value and 'nan' or ('%.17g'):format(value) end
  if type(value) == 'boolean' then return tostring(value) end
  if type(value) ~= 'table' then return type(value) end
  local text = #value .. '{'
  for key, element in pairs(value) do
    -- The place of such a key depends on its address.
    if type(key) == 'table' then return 'tables as keys' end
    text = text .. show(key) .. '=' .. show(element) .. ' '
  end
  return text .. '}'
end

local function try(f, ...)
  local results = {pcall(f, ...)}
  lines[#lines + 1] = show({...}) .. ' -> ' .. show(results)
  return results[2]
end

local function index() return pick(nil, random(14) - 5, random(4), '2', 1.5) end

local function number()
  return pick(1, -1) * (pick(2 ^ random(62), 10 ^ random(16), random(300)) + pick(0, -1, 1, 0.5, 0.1))
end

local function value(depth)
  if random(4) > depth then
    return pick(number(), number(), 1 / random(1e6), pick(true, false, 1 / 0, cjson.null, type),
      join(4, 'a', '/', '"', '\\', '\0', '\n', '\127', '\255', ('x'):rep(pick(31, 255))))
  end
  local result, is_array = {}, pick(true, false)
  for i = 1, pick(0, 1, 2, 3, depth == 1 and 16 or 1) do
    result[is_array and i or pick('a', 'b', random(14), random(14), 0, 1.5)] = value(depth - 1)
  end
  return result
end

local function damage(text)
  local at = random(#text + 1)
  return text:sub(1, at - 1) .. string.char(random(256) - 1) .. text:sub(at + pick(0, 1, 9))
end

local kinds = {}

function kinds.string()
  local text = join(9, 'a', 'a', 'b', 'B', '1', ' ', '(', ')', ']', '-', '^', '\0', '\v', '\200')
  local pattern = join(5, 'a', 'b', '.', '*', '+', '-', '?', '(', ')', '()', '(.-)', '(a*)', '^',
    '$', '%1', '%b()', '%f[%w]', '%' .. string.char(random(127)), pick('%', '[', '\0', '%baa'),
    '[' .. join(4, 'a', 'c', '-', '^', ']', '%', '%s') .. ']')
  try(string.find, text, pattern, index(), pick(nil, nil, true))
  try(string.match, pick(text, text, text, 12, {}), pattern, index())
  try(string.gsub, text, pattern, pick(join(3, 'x', '%0', '%1', '%2', '%'), 7, nil, string.upper,
    {a = 1, b = false, B = {}}, function(_, b) return b end, function(a) error({a}) end), index())
  local iterator = string.gmatch(text, pattern)
  for _ = 1, 3 do try(iterator, text, pattern) end
  try(string.rep, text, index())
end

function kinds.table()
  local list = {}
  for i = 1, random(9) - 1 do list[i] = random(20) > 1 and random(9) or pick(nil, 'a', true) end
  try(table.insert, list, 5)
  try(table.insert, list, index(), 6)
  try(table.remove, list, index())
  try(table.concat, list, pick(nil, ', ', 1), index(), index())
  try(unpack, pick(list, list, 1), index(), index())
  try(table.sort, list, pick(nil, nil, 1, rawequal, function(a, b) return a % 3 < b % 3 end))
  try(pick(table.foreach, table.foreachi), list, pick(math.max, nil))
end

function kinds.cjson()
  local json = cjson.new()
  try(json[pick('encode_sparse_array', 'encode_max_depth', 'decode_max_depth',
    'encode_number_precision', 'encode_invalid_numbers', 'decode_invalid_numbers',
    'decode_array_with_array_mt')], pick(true, false, 'off', 'null', index()))
  local text = try(json.encode, value(3))
  try(json.encode, try(json.decode, text))
  try(json.decode, damage(text))
  try(json.decode, join(4, '[', ']', '{', '}', ',', ':', '"a"', ' ', '-', '+', '0', '1', '.', 'e',
    '0x', 'Inf', 'nan', 'null', 'true'))
  try(json.decode, '"' .. join(3, '\\ud83d', '\\uDE00', '\\u00e9', '\\u0', '\\', 'b') .. '"')
end

function kinds.cmsgpack()
  local data = try(cmsgpack.pack, value(3), value(1))
  try(cmsgpack.unpack, data)
  try(cmsgpack.unpack, damage(data))
  try(cmsgpack.unpack_one, data, random(4) - 1)
  try(cmsgpack.unpack_limit, data, random(3) - 1, pick(nil, 1))
end

function kinds.struct()
  local format = join(4, '>', '<', '!', '!2', ' ', 'x', 'b', 'B', 'h', 'H', 'l', 'L', 'T', 'i', 'i3',
    'I5', 'I9', 'f', 'd', 's', 'c', 'c0', pick('!3', 'i33', '=', 'c99999999999'))
  try(struct.size, format)
  local data = try(struct.pack, format, number(), number(), number(), pick(number(), 'a'))
  try(struct.unpack, format, data)
  try(struct.unpack, format, damage(data), random(4) - 1)
end

function kinds.bit()
  try(bit[pick('tobit', 'bnot', 'bswap', 'band', 'bor', 'bxor', 'lshift', 'rshift', 'arshift',
    'rol', 'ror', 'tohex')], number(), pick(number(), index(), -2 ^ 31), number())
end

for _ = 1, tonumber(ARGV[3]) do kinds[ARGV[1]]() end
return lines
