-- Hands locks over to another owner, all of them or none: a release and an acquire in one step.
-- KEYS: locks [, armed key] [, counters]
-- ARGV: see claim.lua; then the former owner, the kind ('0': ordinary, '1': adoption, '2': mark of a job), the channel of the
--   waiters for each lock [, any text: the channels are those of the hash slot]
-- {code, value, us, released}: the first three as in acquire.lua. released is 1 if the former owner had all locks, -1 if another
--   owner has one, and otherwise 0.
-- If the new owner is refused without an error, the locks are released all the same, and the waiters are told.
-- They are also told if a lease gets shorter. Otherwise they would wait for the old lease.
-- In an adoption, the former owner must have the lock. If the node refuses the new owner, the former owner keeps the lock.

-- There are 8 or 9 arguments, and 2 more for each lock.
local locks = math.floor((#ARGV - 8) / 2)
local former, kind, lease = ARGV[7 + locks], ARGV[8 + locks], ARGV[2]
local adopts, is_mark, has_token = kind == '1', kind == '2', ARGV[5] ~= ''
local longest, own = survey(locks, former)
local released = longest and -1 or own == locks and 1 or 0
if is_mark and ARGV[3] ~= '0' then
  -- A mark ends at its deadline, even if a frozen server runs this late. But hosts that have waited must have 2 s to see it.
  lease = math.min(tonumber(lease), math.max(2000, math.ceil((ARGV[3] - us) / 1000)))
end
local refusal = not is_mark and refuse_command(KEYS[locks + 1])
-- The client may send a mark twice, and the node then grants it again. A command that gives a key back after a failed adoption is
-- an adoption itself, so the node refuses it the second time.
local may_be_repeated = locks == 1 and not has_token and not adopts
if not refusal and longest and may_be_repeated and redis.call('GET', KEYS[1]) == ARGV[1] then
  -- A repeated command writes again, because WAIT only counts the replicas of this connection's writes. A full server refuses SET.
  redis.call('PEXPIRE', KEYS[1], math.max(longest, tonumber(lease)))
  return {1, 0, us, released}
end
if not refusal and (longest or adopts and released == 0) then
  -- PTTL answers -2 for a missing key
  refusal = {0, longest or -2, us}
end
refusal = refusal or refuse_token(locks)
local publish = ARGV[9 + 2 * locks] and 'SPUBLISH' or 'PUBLISH'
if not refusal then
  for i = 1, locks do
    local left = redis.call('PTTL', KEYS[i])
    -- Try to write a mark with one command. Two would be a transaction in the append-only file, and many servers skip that at a
    -- restart if the default user has no permissions (redis #14541).
    local call = released == 1 and not has_token and redis.pcall or redis.call
    if call('SET', KEYS[i], ARGV[1], 'PX', lease).err then
      -- A full server accepts SET only after the script has written something else. DEL would not do: while the slot moves, the
      -- server refuses commands for a missing key.
      -- The lease stays as it is, because SET may still fail.
      redis.call('PEXPIRE', KEYS[i], math.max(left, 1))
      redis.call('SET', KEYS[i], ARGV[1], 'PX', lease)
    end
    if left > tonumber(lease) then
      redis.pcall(publish, ARGV[8 + locks + i], 'free')
    end
  end
  return {1, 0, us, released}
end
if refusal.err then
  return refusal
end
if own > 0 and not adopts then
  for i = 1, locks do
    if redis.call('GET', KEYS[i]) == former then
      redis.call('DEL', KEYS[i])
      redis.pcall(publish, ARGV[8 + locks + i], 'free')
    end
  end
end
refusal[4] = released
return refusal
