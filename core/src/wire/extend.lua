-- Renews the leases of locks, all of them or none.
-- KEYS: locks. ARGV: owner, lease in ms.
-- {1, 0, us}: renewed. {0, 0, us}: some are gone, and no other owner has one.
-- {-1, pttl, us}: other owners have some of the keys. pttl is their longest lease, or -1 if a key never expires.
-- A lease is never shortened: an extension that fails on other nodes must not weaken the lock.
-- A longer lease is written again, because WAIT only counts the replicas of this connection's writes.
local time = redis.call('TIME')
local us = time[1] * 1000000 + time[2]
local leases, missing, longest = {}, false, nil
for i, key in ipairs(KEYS) do
  local holder = redis.call('GET', key)
  local left = holder and redis.call('PTTL', key)
  if not holder then
    missing = true
  elseif holder ~= ARGV[1] then
    if not longest or left < 0 or (longest >= 0 and left > longest) then
      longest = left
    end
  else
    leases[i] = left < tonumber(ARGV[2]) and ARGV[2] or string.format('%.0f', left)
  end
end
if longest then
  return {-1, longest, us}
end
if missing then
  return {0, 0, us}
end
for i, key in ipairs(KEYS) do
  redis.call('PEXPIRE', key, leases[i])
end
return {1, 0, us}
