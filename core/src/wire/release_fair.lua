-- Releases a lock with a queue (see acquire_fair.lua), and takes a waiter out of the queue.
-- KEYS: lock, queue. ARGV: owner, name of the waiter that leaves ('': none), name of a waiter that joins ('': none),
--   ms for which its place lasts, channel of the waiters [, any text: the channel is one of the hash slot].
-- 1: released. 0: the key was gone. -1: another owner has it, and it stays.
-- The script sends a message if it deletes the key, or removes the first waiter of a free lock. The message names the next waiter.
-- There is no message if that is the waiter that joins, because its acquire follows this command.
local time = redis.call('TIME')
local us = time[1] * 1000000 + time[2]
-- MGET treats a key of another type as missing.
local holder = redis.call('MGET', KEYS[1])[1]
local released = 0
if holder then
  released = holder == ARGV[1] and 1 or -1
end
local text = redis.call('GET', KEYS[2]) or ''
local places, last, first, left = {}, us, nil, false
for at = 1, #text, 78 do
  local place = string.sub(text, at, at + 77)
  local waiter, till = string.sub(place, 1, 61), tonumber(string.sub(place, 63)) or 0
  if waiter == ARGV[2] then
    left = true
  elseif till > us then
    places[#places + 1] = place
    last = math.max(last, till)
    if not first or waiter < first then
      first = waiter
    end
  end
end
if released == 1 then
  redis.call('DEL', KEYS[1])
end
local joins = ARGV[3]
if joins ~= '' and #places < 256 then
  local till = us + tonumber(ARGV[4]) * 1000
  places[#places + 1] = joins .. ':' .. string.format('%016.0f', till)
  local keep = math.ceil((math.max(last, till) - us) / 1000)
  redis.pcall('SET', KEYS[2], table.concat(places), 'PX', string.format('%.0f', keep))
  if not first or joins < first then
    return released
  end
elseif left and #places == 0 then
  redis.call('DEL', KEYS[2])
elseif left then
  -- if a full server refuses this, the place of the waiter expires later
  redis.pcall('SET', KEYS[2], table.concat(places), 'KEEPTTL')
end
if released == 1 or (left and not holder and first and ARGV[2] < first) then
  -- a user who may not publish can still release: the waiters have timers
  redis.pcall(ARGV[6] and 'SPUBLISH' or 'PUBLISH', ARGV[5], first or 'free')
end
return released
