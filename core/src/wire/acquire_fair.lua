-- Takes a lock that is free, unless an earlier waiter is in its queue.
-- KEYS: lock [, armed key], queue [, counters]
-- ARGV: see claim.lua; then the name of the waiter ('': it has no place and is behind all others), ms for which its place lasts
-- {code, value, us} as in acquire.lua, and {-6, ms, us}: free, but an earlier waiter has a place for this long.
-- The queue is a text of at most 256 places of 78 bytes: the name of a waiter (61 bytes, in the order of their requests), ':', and
-- when the place ends (16 digits, us).
local refusal = refuse_command(KEYS[2])
if refusal then
  return refusal
end
local holder = redis.call('GET', KEYS[1])
local left = holder and redis.call('PTTL', KEYS[1])
if holder and holder == ARGV[1] then
  -- A longer lease is written again, as in acquire.lua.
  redis.call('PEXPIRE', KEYS[1], math.max(left, tonumber(ARGV[2])))
  return {1, 0, us}
end
local queue = KEYS[ARGV[4] == '' and 2 or 3]
local waiter = ARGV[8]
local text = redis.call('GET', queue) or ''
-- If an earlier waiter has a place, these become the name of the first one and the end of its place.
local first, ends = waiter ~= '' and waiter, nil
if not holder then
  for at = 1, #text, 78 do
    local other = string.sub(text, at, at + 60)
    if not first or other < first then
      -- tonumber is slow, so it comes last
      local till = tonumber(string.sub(text, at + 62, at + 77)) or 0
      if till > us then
        first, ends = other, till
      end
    end
  end
  if not ends then
    refusal = refuse_token(1)
    if not refusal then
      redis.call('SET', KEYS[1], ARGV[1], 'PX', ARGV[2])
      return {1, 0, us}
    end
    -- A waiter whose token is too low gets a place too. Otherwise later waiters could raise the counter before each of its tries.
    if refusal[1] ~= -4 then
      return refusal
    end
  end
end
local answer = refusal or holder and {0, left, us} or {-6, math.ceil((ends - us) / 1000), us}
if waiter == '' then
  return answer
end
local own_end = us + tonumber(ARGV[9]) * 1000
local digits = string.format('%016.0f', own_end)
-- Waiters renew their places all the time. If each wrote the whole queue, 100 of them would send 2 MB a second to the replicas.
local own = string.find(text, waiter, 1, true)
if own and own % 78 == 1 and tonumber(redis.pcall('SETRANGE', queue, own + 61, digits)) then
  if redis.call('PTTL', queue) < tonumber(ARGV[9]) then
    redis.call('PEXPIRE', queue, ARGV[9])
  end
  return answer
end
local places, last = {}, own_end
for at = 1, #text, 78 do
  local place = string.sub(text, at, at + 77)
  local till = tonumber(string.sub(place, 63)) or 0
  if till > us and string.sub(place, 1, 61) ~= waiter then
    places[#places + 1] = place
    last = math.max(last, till)
  end
end
if #places < 256 then
  places[#places + 1] = waiter .. ':' .. digits
  -- a full server refuses this; the waiter then has no place, but gets the same answer
  redis.pcall('SET', queue, table.concat(places), 'PX', string.format('%.0f', math.ceil((last - us) / 1000)))
end
return answer
