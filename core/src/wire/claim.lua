-- The common start of all scripts that give an owner a key.
-- ARGV: owner, lease in ms, deadline in us by the clock of the server (0: none), text of the armed key ('': not compared),
--   proposed token ('': none), how far the token may be ahead in us, the counter of each lock
-- The counters are members of a sorted set, which is the last key. Its member 'floor' stands for each counter that it lacks.
local time = redis.call('TIME')
local us = time[1] * 1000000 + time[2]

-- {-1, 0, us}: the node is not armed. {-3, 0, us}: after the deadline.
local function refuse_command(armed_key)
  if ARGV[4] ~= '' and redis.call('GET', armed_key) ~= ARGV[4] then
    return {-1, 0, us}
  end
  if ARGV[3] ~= '0' and us > tonumber(ARGV[3]) then
    return {-3, 0, us}
  end
end

-- Returns the longest lease of the locks that have another owner (nil: there is none; -1: one never expires), and how many locks
-- this owner has.
local function survey(locks, owner)
  local longest, own = nil, 0
  for i = 1, locks do
    local holder = redis.call('GET', KEYS[i])
    if holder == owner then
      own = own + 1
    elseif holder then
      local left = redis.call('PTTL', KEYS[i])
      if not longest or left < 0 or (longest >= 0 and left > longest) then
        longest = left
      end
    end
  end
  return longest, own
end

-- A cluster has a set for each hash slot, and could have a billion counters. So if such a set has more than 16 members, this removes
-- the counters that are 10 s old. The floor is at least as high as each of them, so tokens still rise. The new counter always stays.
-- Otherwise the set could vanish, and while a slot moves, the node refuses to write 'floor' to a missing key.
local function prune(counters, token)
  if counters ~= 'quorlock:tokens' and (tonumber(redis.pcall('ZCARD', counters)) or 0) > 16 then
    local floor = string.format('%.0f', math.min(us, token) - 10000000)
    if (tonumber(redis.pcall('ZREMRANGEBYSCORE', counters, '-inf', floor)) or 0) > 0 then
      redis.call('ZADD', counters, floor, 'floor')
    end
  end
end

-- {-4, counter, us}: the token is not above the counters. {-5, counter, us}: it is too far ahead.
-- Otherwise this raises the counters to the token.
local function refuse_token(locks)
  if ARGV[5] == '' then
    return
  end
  local counters, token, highest, added = KEYS[#KEYS], tonumber(ARGV[5]), 0, 0
  for i = 7, 6 + locks do
    local counter = redis.call('ZSCORE', counters, ARGV[i]) or redis.call('ZSCORE', counters, 'floor')
    highest = math.max(highest, tonumber(counter or 0))
    if highest >= 2 ^ 53 - 1 then
      return redis.error_reply('WRONGTYPE the fencing counter of this lock holds no token: remove ' .. ARGV[i] .. ' from ' .. counters)
    end
  end
  if token <= highest then
    return {-4, highest, us}
  end
  if token > math.max(us, highest) + tonumber(ARGV[6]) then
    return {-5, highest, us}
  end
  for i = 7, 6 + locks do
    added = added + redis.call('ZADD', counters, ARGV[5], ARGV[i])
  end
  if added > 0 then
    prune(counters, token)
  end
end

