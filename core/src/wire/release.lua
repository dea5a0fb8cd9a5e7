-- Releases locks.
-- KEYS: locks
-- ARGV: the owner of each, the channel of the waiters for each [, any text: the channels are those of the hash slot]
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
