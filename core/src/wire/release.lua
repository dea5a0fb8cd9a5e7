-- Releases locks.
-- KEYS: locks
-- ARGV: the owner of each, the channel of the waiters for each [, any text: the channels are those of the hash slot]
--   A call for several locks may leave out the channels if no key has a brace.
-- 1: all were released. Otherwise a list with a code for each lock:
--   1: released. 0: the key was gone. -1: another owner has it, and it stays.
local keys, args = KEYS, ARGV
local count = #keys
-- A single lock needs no lists. That saves about a tenth of the instructions.
if count == 1 then
  local holder = redis.pcall('GET', keys[1])
  if holder == args[1] then
    redis.call('DEL', keys[1])
    redis.pcall(args[3] and 'SPUBLISH' or 'PUBLISH', args[2], 'free')
    return 1
  end
  -- An error is a table. Then MGET decides, which treats a key of another type as missing.
  if type(holder) ~= 'table' then
    return {holder and -1 or 0}
  end
end
local holders = redis.call('MGET', unpack(keys))
-- Usually all locks are ours. To build the two lists would then add a fifth to the time.
local own, codes = keys, nil
for i = 1, count do
  if holders[i] ~= args[i] then
    own, codes = {}, {}
    break
  end
end
if codes then
  for i = 1, count do
    codes[i] = holders[i] and -1 or 0
    if holders[i] == args[i] then
      codes[i] = 1
      own[#own + 1] = keys[i]
    end
  end
end
if #own > 0 then
  redis.call('DEL', unpack(own))
end
if #args == count then
  local function channel_of(key)
    return key .. ':quorlock-free:{' .. key .. '}'
  end
  -- If the server has few channels, it is cheaper to list them than to ask about the channel of each lock.
  -- A list of a million channels would block the server, so read their number first. If INFO fails, tostring gives a text without it.
  local stats = tostring(redis.pcall('INFO', 'stats'))
  local at = string.find(stats, 'pubsub_channels:', 1, true)
  local total = at and tonumber(string.match(stats, '%d+', at))
  local channels = total and total <= count / 2 and redis.pcall('PUBSUB', 'CHANNELS')
  if channels and not channels.err then
    -- The name of a channel has the key twice. The channel of another program may yield a wrong key, which only costs a message.
    local has_waiter, added = {}, #channel_of('')
    for _, channel in ipairs(channels) do
      has_waiter[string.sub(channel, 1, (#channel - added) / 2)] = true
    end
    for i = 1, #own do
      if has_waiter[own[i]] then
        redis.pcall('PUBLISH', channel_of(own[i]), 'free')
      end
    end
    return codes or 1
  end
  for i = 1, count do
    args[count + i] = channel_of(keys[i])
  end
end
local is_sharded = args[2 * count + 1]
-- One question for the subscribers of all channels costs less than a message on each.
local waiters = {}
if #own > 1 and not is_sharded then
  waiters = redis.pcall('PUBSUB', 'NUMSUB', unpack(args, count + 1, 2 * count))
end
for i = 1, count do
  if waiters[2 * i] ~= 0 and holders[i] == args[i] then
    -- a user who may not publish can still release: the waiters have timers
    redis.pcall(is_sharded and 'SPUBLISH' or 'PUBLISH', args[count + i], 'free')
  end
end
return codes or 1
