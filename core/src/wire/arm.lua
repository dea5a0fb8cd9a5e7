-- Lets this node vote if it has lost no keys. Otherwise the node must wait until all leases that it may have granted expire.
-- KEYS: armed key
-- ARGV: run id of the server, longest lease in ms [, '1': vote at once if the armed key is missing (`quorlock arm --bootstrap`)]
-- The armed key holds 'A:<run id>:<ms>' while the node votes, and 'Q:<run id>:<ms>:<since us>' during its quarantine.
-- {1, 0, us}: it votes. {-1, ms left, us}: quarantine. {-2, ms, us}: it is armed for another longest lease.
local time = redis.call('TIME')
local us = time[1] * 1000000 + time[2]
local stored = redis.call('GET', KEYS[1])
local armed = 'A:' .. ARGV[1] .. ':' .. ARGV[2]
if stored == armed or (not stored and ARGV[3] == '1') then
  if not stored then
    redis.call('SET', KEYS[1], armed)
  end
  return {1, 0, us}
end
local state, run, lease, since = string.match(stored or '', '^(%u):(%w+):(%d+):?(%d*)$')
if lease and lease ~= ARGV[2] then
  return {-2, tonumber(lease), us}
end
local left = tonumber(ARGV[2]) * 1000
if state == 'Q' and run == ARGV[1] and tonumber(since) and us >= tonumber(since) then
  left = left - (us - tonumber(since))
  if left <= 0 then
    redis.call('SET', KEYS[1], armed)
    return {1, 0, us}
  end
else
  redis.call('SET', KEYS[1], string.format('Q:%s:%s:%.0f', ARGV[1], ARGV[2], us))
end
return {-1, math.ceil(left / 1000), us}
