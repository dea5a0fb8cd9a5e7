-- Hands a lock over to another owner: a release and an acquire in one step.
-- KEYS: lock [, armed key] [, counters]
-- ARGV: see claim.lua; then the former owner, '1' for an adoption, '2' for the mark of a job or '0', channel of the waiters
--   [, any text: the channel is one of the hash slot]
-- {code, value, us, released}: the answer of acquire.lua, and that of release.lua.
-- If the new owner is refused without an error, the lock is released all the same, and the waiters are told.
-- They are also told if the lease gets shorter. Otherwise they would wait for the old lease.
-- In an adoption, the former owner must have the lock. If the node refuses the new owner, the former owner keeps the lock.
local holder = redis.call('GET', KEYS[1])
local released = holder and (holder == ARGV[8] and 1 or -1) or 0
local adopts, is_mark, lease = ARGV[9] == '1', ARGV[9] == '2', ARGV[2]
if is_mark and ARGV[3] ~= '0' then
  -- A mark ends at its deadline, even if a frozen server runs this late. But hosts that have waited must have 2 s to see it.
  lease = math.min(tonumber(lease), math.max(2000, math.ceil((ARGV[3] - us) / 1000)))
end
local refusal = not is_mark and refuse_command(KEYS[2])
if not refusal and holder == ARGV[1] and ARGV[5] == '' and not adopts then
  -- A repeated command writes again, because WAIT only counts the replicas of this connection's writes. A full server refuses SET.
  redis.call('PEXPIRE', KEYS[1], math.max(redis.call('PTTL', KEYS[1]), tonumber(lease)))
  return {1, 0, us, released}
end
if not refusal and (released == -1 or adopts and released == 0) then
  refusal = {0, redis.call('PTTL', KEYS[1]), us}
end
refusal = refusal or refuse_token(1)
local publish = ARGV[11] and 'SPUBLISH' or 'PUBLISH'
if not refusal then
  local left = redis.call('PTTL', KEYS[1])
  if released == 1 and ARGV[5] == '' then
    -- A full server accepts SET only after the script has written something else. DEL would not do: while the slot moves, the
    -- server refuses commands for a missing key.
    -- The lease stays as it is, because SET may still fail.
    redis.call('PEXPIRE', KEYS[1], math.max(left, 1))
  end
  redis.call('SET', KEYS[1], ARGV[1], 'PX', lease)
  if left > tonumber(lease) then
    redis.pcall(publish, ARGV[10], 'free')
  end
  return {1, 0, us, released}
end
if refusal.err then
  return refusal
end
if released == 1 and not adopts then
  redis.call('DEL', KEYS[1])
  redis.pcall(publish, ARGV[10], 'free')
end
refusal[4] = released
return refusal
