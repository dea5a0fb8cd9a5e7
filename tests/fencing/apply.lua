-- Writes a value, unless a later holder of the lock has written it: for data in Redis that a lock protects.
-- KEYS: value, highest token so far. ARGV: token [, value [, expiry of the value in ms]].
-- Without a value, it only stores the token. Call it that way before you read the value.
-- {1, token}: written. {2, token}: only the token was stored. {0, highest}: refused, because that token is stored.
-- An equal token is the same holder, which writes again. The highest token is stored first and never expires: if a
-- write fails in the middle, or the value expires, a stale write is still refused.
local token = tonumber(ARGV[1])
if not (token and token > 0 and token < 2 ^ 53) then
  return redis.error_reply('ERR the first argument must be a fencing token')
end
local highest = tonumber(redis.call('GET', KEYS[2]) or 0) or -1
if not (highest >= 0 and highest < 2 ^ 53) then
  return redis.error_reply('WRONGTYPE the key of the highest token holds something else: delete it, or use another key')
end
if token < highest then
  return {0, highest}
end
redis.call('SET', KEYS[2], ARGV[1])
if ARGV[3] then
  redis.call('SET', KEYS[1], ARGV[2], 'PX', ARGV[3])
elseif ARGV[2] then
  redis.call('SET', KEYS[1], ARGV[2])
else
  return {2, token}
end
return {1, token}
