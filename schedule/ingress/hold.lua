-- The action "hold" delays a request until its site has left the map of holds. It then sets txn.released.
-- It gives up at txn.deadline. An old worker gets no news, so it leaves the wait to the current one.
local holds = Map.new(holdFile, Map._str)

local function now()
  local t = core.now()
  return t.sec * 1000 + t.usec // 1000
end

local function isHeld(txn)
  local ends = tonumber(holds:slookup(txn:get_var("txn.site"))) or 0
  return now() < ends * 1000 and txn.sf:stopping() ~= "1"
end

core.register_action("hold", { "http-req" }, function(txn)
  while isHeld(txn) do
    if now() >= txn:get_var("txn.deadline") then
      return
    end
    core.msleep(25)
  end
  txn:set_var("txn.released", 1)
end)
