-- Reads who has a lock.
-- KEYS: lock.
-- {owner, pttl}: the owner is false if there is no such key.
-- The value of another program may be longer than any reply that the client accepts, so only its start is returned.
local owner = redis.call('GET', KEYS[1])
return {owner and string.sub(owner, 1, 1024), redis.call('PTTL', KEYS[1])}
