-- Takes locks that are free, all of them or none.
-- KEYS: locks [, armed key] [, counters]. ARGV: see claim.lua.
-- {1, 0, us}: granted. {0, pttl, us}: other owners have some of the keys. pttl is their longest lease, or -1 if a key never expires.
-- claim.lua describes the other answers.
-- A key that this owner already has counts as free, and its lease never gets shorter.
local locks = #ARGV - 6
local refusal = refuse_command(KEYS[locks + 1])
if refusal then
  return refusal
end
local longest = survey(locks, ARGV[1])
if longest then
  return {0, longest, us}
end
refusal = refuse_token(locks)
if refusal then
  return refusal
end
for i = 1, locks do
  if not redis.call('SET', KEYS[i], ARGV[1], 'NX', 'PX', ARGV[2]) then
    -- A longer lease is written again, because WAIT only counts the replicas of this connection's writes.
    redis.call('PEXPIRE', KEYS[i], math.max(redis.call('PTTL', KEYS[i]), tonumber(ARGV[2])))
  end
end
return {1, 0, us}
