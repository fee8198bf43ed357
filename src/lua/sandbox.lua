-- Builds the globals that scripts see. This file itself keeps the stock ones.
local native, version, flag_bits = ...
local framed = native.framed

local function refuse(message) error({ err = 'ERR ' .. message }) end

local function as_string(value)
  if type(value) == 'string' or type(value) == 'number' then return value .. '' end
end

local BAD_ARGUMENT = "bad argument #%d to '%s' (%s)"

-- These two functions blame the caller of a framed function.
local function check(is_valid, position, name, problem)
  if not is_valid then error(BAD_ARGUMENT:format(position, name, problem), 4) end
end

local function integer(value, position, name)
  if tonumber(value) then return (math.modf(value)) end
  error(BAD_ARGUMENT:format(position, name, 'number expected, got ' .. type(value)), 4)
end

-- A read-only table is an empty proxy. `contents` has the real table, which no script may get.
local contents = {}
local READ_ONLY = 'Attempt to modify a readonly table'
local function assign() error(READ_ONLY, 2) end

local function freeze(real)
  local meta = { __index = real, __newindex = assign, __metatable = false, __readonly = true }
  local proxy = setmetatable({}, meta)
  contents[proxy] = real
  return proxy, meta
end

local function strict(real)
  return setmetatable(real, { __index = function(_, name)
    name = as_string(name) or '?'
    error("Script attempted to access nonexistent global variable '" .. name .. "'", 2)
  end })
end

local globals = strict {}
local environment, environment_meta = freeze(globals)
environment_meta.__metatable = freeze { __index = environment }
globals._G = environment

string.dump = nil
for name in ([[_VERSION assert bit cjson cmsgpack coroutine error gcinfo getmetatable ipairs math
    rawequal select string struct table tonumber type unpack]]):gmatch('%S+') do
  globals[name] = type(_G[name]) == 'table' and freeze(_G[name]) or _G[name]
end
getmetatable('').__metatable = freeze { __index = globals.string }
globals.os = freeze { clock = native.clock }

for name, for_proxy in pairs {
  next = function(proxy, key) return next(contents[proxy], key) end,
  pairs = function(proxy) return globals.next, proxy, nil end,
  rawget = function(proxy, key) return rawget(contents[proxy], key) end,
  rawset = assign,
  setmetatable = assign,
} do
  globals[name] = native.diverted(next, _G[name], contents, for_proxy)
end

-- The libraries raise userdata when they lack memory, and no script may catch that.
local function caught(ok, ...)
  if not ok and type((...)) == 'userdata' and ... ~= cjson.null then native.exhaust() end
  return ok, ...
end

local function handled(handler, ok, ...)
  if ok then return ok, ... end
  caught(ok, ...)
  local is_handled, result = caught(pcall(handler, (...)))
  if is_handled then return false, result end
  return false, 'error in error handling'
end

local function message_of(problem)
  return type(problem) == 'table' and as_string(rawget(problem, 'err')) or problem
end

function globals.pcall(...) return handled(message_of, pcall(...)) end

-- The handler runs after the stack is unwound. Before that, Lua may have turned the hook off.
function globals.xpcall(body, handler) return handled(handler, pcall(body)) end

local resume = coroutine.resume
function coroutine.resume(...) return caught(resume(...)) end

-- The guard adjusts only the hook of the main thread, so a coroutine gets the shortest interval.
for name, stock in pairs { create = coroutine.create, wrap = coroutine.wrap } do
  coroutine[name] = framed(function(body)
    native.watch()
    check(type(body) == 'function', 1, name, 'Lua function expected')
    return stock(body)
  end)
end

-- A script can't change the settings of the collector, which later scripts share.
local results = {
  collect = 0, step = true, stop = 0, restart = 0, setpause = 200, setstepmul = 200,
}
globals.collectgarbage = framed(function(option)
  option = as_string(option) or 'collect'
  if option == 'count' then return collectgarbage(option) end
  check(results[option], 1, 'collectgarbage', "invalid option '" .. option .. "'")
  if option == 'collect' or option == 'step' then
    native.watch()
    collectgarbage(option)
  end
  return results[option]
end)

-- A serial number takes the place of an address.
local serials, last_serial = setmetatable({}, { __mode = 'k' }), 0
local has_address = { table = true, ['function'] = true, thread = true }
-- The C library of Windows prints an address as 16 digits, without the prefix.
local ADDRESS = tostring(serials):find('0x') and '^%l+: 0x%x+$' or '^%l+: ' .. ('%x'):rep(16) .. '$'
function globals.tostring(value)
  local text, kind = tostring(value), type(value)
  if not (has_address[kind] and type(text) == 'string' and text:find(ADDRESS)) then
    return text
  elseif not serials[value] then
    last_serial = last_serial + 1
    serials[value] = last_serial
  end
  return ('%s: 0x%08x'):format(kind, serials[value])
end

math.randomseed = framed(function(seed) native.random(integer(seed, 1, 'randomseed')) end)
math.random = framed(function(...)
  local count, fraction = select('#', ...), native.random()
  if count == 0 then return fraction elseif count > 2 then error('wrong number of arguments', 3) end
  local low = count == 2 and integer(..., 1, 'random') or 1
  local high = integer(select(count, ...), count, 'random')
  check(low <= high, count, 'random', 'interval is empty')
  return math.floor(fraction * (high - low + 1)) + low
end)

-- The source of a library gets only this part of `redis`.
local major, minor, patch = version:match('(%d+)%.(%d+)%.(%d+)')
local basics = {
  LOG_DEBUG = 0, LOG_VERBOSE = 1, LOG_NOTICE = 2, LOG_WARNING = 3,
  REDIS_VERSION = version, REDIS_VERSION_NUM = (major * 256 + minor) * 256 + patch,
}

basics.log = framed(function(level, ...)
  if select('#', ...) == 0 then refuse('redis.log() requires two arguments or more.') end
  level = math.modf(tonumber(level) or refuse('First argument must be a number (log level).'))
  if not (level >= 0 and level <= 3) then refuse('Invalid log level.') end
  local values, texts = { ... }, {}
  for i = 1, select('#', ...) do texts[#texts + 1] = as_string(values[i]) end
  native.log(level, table.concat(texts, ' '))
end)

local redis = {
  call = native.call, pcall = native.pcall,
  REPL_NONE = 0, REPL_AOF = 1, REPL_SLAVE = 2, REPL_REPLICA = 2, REPL_ALL = 3,
}
for name, value in pairs(basics) do redis[name] = value end
globals.redis = freeze(redis)
globals.server = globals.redis

function redis.replicate_commands() return true end
function redis.breakpoint() return false end
function redis.debug() end
redis.acl_check_cmd = framed(function(...) return native.may_run(...) == 1 end)

redis.sha1hex = framed(function(...)
  if select('#', ...) ~= 1 then refuse('wrong number of arguments') end
  return native.sha1(as_string(...) or '')
end)

local function only_number(name, ...)
  if select('#', ...) ~= 1 then refuse('redis.' .. name .. '() requires one argument.') end
  return (math.modf(tonumber(...) or 0))
end

redis.setresp = framed(function(...)
  local number = only_number('setresp', ...)
  if number ~= 2 and number ~= 3 then refuse('RESP version must be 2 or 3.') end
  native.set_resp3(number == 3)
end)

-- All writes are replicated, whatever a script asks for.
redis.set_repl = framed(function(...)
  local flags = only_number('set_repl', ...)
  if flags < 0 or flags > 3 then
    refuse('Invalid replication flags. Use REPL_AOF, REPL_REPLICA, REPL_ALL or REPL_NONE.')
  end
end)

function redis.status_reply(...)
  if select('#', ...) == 1 and type(...) == 'string' then return { ok = ... } end
  return { err = 'ERR wrong number or type of arguments' }
end

function redis.error_reply(...)
  local reply = redis.status_reply(...)
  if reply.err then return reply end
  local text = reply.ok:gsub('^%-', '')
  local code, rest = text:match('^([^ ]*) (.*)')
  return { err = (code or 'ERR') .. ' ' .. (rest or text):match('^[\r\n]*(.-)[\r\n]*$') }
end

-- The functions of the library that is being loaded, by position and by name, and their size.
local registered, registered_bytes
local REGISTER = 'redis.register_function'

local function flags_of(names)
  if type(names) ~= 'table' then
    refuse('flags argument to ' .. REGISTER .. ' must be a table representing function flags')
  end
  local flags = 0
  for _, name in ipairs(names) do
    flags = bit.bor(flags, flag_bits[tostring(name):lower()] or refuse('unknown flag given'))
  end
  return flags
end

local function named_arguments(given)
  if type(given) ~= 'table' then
    refuse('calling ' .. REGISTER .. ' with a single argument is only applicable to Lua table '
      .. '(representing named arguments).')
  end
  local new = { flags = 0 }
  for key, value in pairs(given) do
    key = tostring(key):lower()
    local wrong = key .. ' argument given to ' .. REGISTER .. ' must be a '
    if key == 'function_name' or key == 'description' then
      new[key] = as_string(value) or refuse(wrong .. 'string')
    elseif key == 'callback' then
      new[key] = type(value) == 'function' and value or refuse(wrong .. 'function')
    elseif key == 'flags' then
      new[key] = flags_of(value)
    else
      refuse('unknown argument given to ' .. REGISTER)
    end
  end
  if not new.function_name then refuse(REGISTER .. ' must get a function name argument') end
  return new.callback and new or refuse(REGISTER .. ' must get a callback argument')
end

basics.register_function = framed(function(...)
  local count, new, callback = select('#', ...), ...
  if not registered then refuse(REGISTER .. ' can only be called on FUNCTION LOAD command') end
  if count == 2 then
    if not as_string(new) then refuse('first argument to ' .. REGISTER .. ' must be a string') end
    if type(callback) ~= 'function' then
      refuse('second argument to ' .. REGISTER .. ' must be a function')
    end
    new = { function_name = new, callback = callback }
  elseif count ~= 1 then
    refuse('wrong number of arguments to ' .. REGISTER)
  end
  new = named_arguments(new)
  local name = new.function_name:lower()
  if not name:find('^[%w_]+$') then error({ err = native.BAD_NAME }) end
  if registered[name] then refuse('Function already exists in the library') end
  registered_bytes = registered_bytes + #name + #(new.description or '')
  if #registered == 10000 or registered_bytes > 2 ^ 20 then
    refuse('a library has at most 10000 functions, with 1 MiB of names and descriptions')
  end
  registered[name], registered[#registered + 1] = true, new
end)

local library_globals = strict { redis = freeze(strict(basics)) }
library_globals.server = library_globals.redis

-- Runs the source of a library. Returns its functions, or the message of an error.
local function load_library(chunk)
  local functions = {}
  environment_meta.__index, registered, registered_bytes = library_globals, functions, 0
  local ok, problem = caught(pcall(chunk))
  environment_meta.__index, registered = globals, nil
  return ok and functions or type(problem) == 'table' and problem.err or 'ERR ' .. tostring(problem)
end

return globals, environment, load_library
