-- This precedes each script, and lets a protected call return only three values.
--
-- With more than twenty, the `pcall` of Lua 5.1 fails Lua's own API check, because it pushes its status
-- without reserving a slot. That is safe, since the results have just moved down by at least one slot.
-- The check stays on, because it finds the same omission in our libraries, where it would be unsafe.
local function with_few_results(body)
  return function(...)
    local first, second, third = body(...)
    return first, second, third
  end
end

-- luacheck: ignore pcall xpcall (the script uses them)
local pcall = function(body, ...) return pcall(with_few_results(body), ...) end
local xpcall = function(body, handler) return xpcall(with_few_results(body), with_few_results(handler)) end
