//! `EVAL`, `EVALSHA` and `SCRIPT`. The node has no Lua. It has a Rust function for each script in
//! [`quorlock_core::server::script`].
//!
//! Each function does the same as its script, but only with arguments of the form that `quorlock-core` writes. The
//! differential test of `quorlock-tests` compares them on real servers.

use bytes::Bytes;
use quorlock_core::FencingToken;
use quorlock_core::server::COUNTERS;
use quorlock_core::server::script::{
    ACQUIRE, ACQUIRE_FAIR, ALL, ARM, EXTEND, HANDOVER, INSPECT, RELEASE, RELEASE_FAIR, Script,
};

use crate::command::{Call, is_flush_mode};
use crate::store::{Data, Expiry};
use crate::wire::{CommandResult, Failure, Response, integer};

/// A member of a set of counters. If a lock has no counter in the set, the score of this member counts instead.
const FLOOR: &[u8] = b"floor";

/// A script, and the Rust function for it.
type Program = (&'static Script, fn(&mut Run<'_, '_>) -> CommandResult);

const PROGRAMS: [Program; ALL.len()] = [
    (&ACQUIRE, acquire),
    (&ACQUIRE_FAIR, acquire_fair),
    (&ARM, arm),
    (&EXTEND, extend),
    (&HANDOVER, hand_over),
    (&INSPECT, inspect),
    (&RELEASE, release),
    (&RELEASE_FAIR, release_fair),
];

/// `EVAL text keys [key ..] [argument ..]`: loads and runs a script.
pub(crate) fn eval(
    call: &mut Call<'_>,
    text: &Bytes,
    keys: &Bytes,
    rest: &[Bytes],
) -> CommandResult {
    let (keys, arguments) = split(keys, rest)?;
    let (script, function) = compile(text)?;
    call.node.scripts.insert(script.sha);
    function(&mut Run::new(call, keys, arguments))
}

/// `EVALSHA digest keys [key ..] [argument ..]`: runs a script that is loaded.
pub(crate) fn evalsha(
    call: &mut Call<'_>,
    sha: &Bytes,
    keys: &Bytes,
    rest: &[Bytes],
) -> CommandResult {
    /// The length of a SHA-1 in hexadecimal digits.
    const DIGITS: usize = 40;
    if sha.len() != DIGITS {
        return Err(Failure::NO_SCRIPT);
    }
    let (keys, arguments) = split(keys, rest)?;
    let (_, function) = find(call, sha).ok_or(Failure::NO_SCRIPT)?;
    function(&mut Run::new(call, keys, arguments))
}

/// `SCRIPT EXISTS digest [digest ..]`.
#[expect(
    clippy::unnecessary_wraps,
    reason = "it has the signature of all commands, for their table"
)]
pub(crate) fn exists(call: &mut Call<'_>, digests: &[Bytes]) -> CommandResult {
    let known = digests.iter().map(|digest| find(call, digest).is_some());
    Ok(Response::array(known))
}

/// `SCRIPT FLUSH [SYNC|ASYNC]`.
pub(crate) fn flush(call: &mut Call<'_>, mode: &[Bytes]) -> CommandResult {
    if !is_flush_mode(mode) {
        return Err(Failure::fixed(
            "ERR SCRIPT FLUSH only support SYNC|ASYNC option",
        ));
    }
    call.node.scripts.clear();
    Ok(Response::OK)
}

/// `SCRIPT LOAD text`: answers with the digest.
pub(crate) fn load(call: &mut Call<'_>, text: &Bytes) -> CommandResult {
    let (script, _) = compile(text)?;
    call.node.scripts.insert(script.sha);
    Ok(script.sha.into())
}

/// The keys in the arguments of `EVAL` or `EVALSHA`. Empty if the arguments are not valid.
pub(crate) fn keys(arguments: &[Bytes]) -> &[Bytes] {
    let [_, keys, rest @ ..] = arguments else {
        return &[];
    };
    split(keys, rest).map_or(&[], |(keys, _)| keys)
}

/// Splits `rest` into keys and other arguments. `keys` is the number of keys.
fn split<'a>(keys: &[u8], rest: &'a [Bytes]) -> Result<(&'a [Bytes], &'a [Bytes]), Failure> {
    let keys = integer(keys).ok_or(Failure::NOT_AN_INTEGER)?;
    if keys < 0 {
        return Err(Failure::fixed("ERR Number of keys can't be negative"));
    }
    let too_many = Failure::fixed("ERR Number of keys can't be greater than number of args");
    let keys = usize::try_from(keys).unwrap_or(usize::MAX);
    rest.split_at_checked(keys).ok_or(too_many)
}

fn compile(text: &[u8]) -> Result<&'static Program, Failure> {
    let mut programs = PROGRAMS.iter();
    let found = programs.find(|(script, _)| script.text.as_bytes() == text);
    found.ok_or(Failure::fixed(
        "ERR Error compiling script (new function): this node runs quorlock's scripts only",
    ))
}

fn find(call: &Call<'_>, sha: &[u8]) -> Option<&'static Program> {
    PROGRAMS.iter().find(|(script, _)| {
        script.sha.as_bytes().eq_ignore_ascii_case(sha) && call.node.scripts.contains(script.sha)
    })
}

/// One run of a script. Its methods count keys and arguments from 1, as Lua does.
struct Run<'r, 'n> {
    call: &'r mut Call<'n>,
    keys: &'r [Bytes],
    arguments: &'r [Bytes],
}

/// The code and the value of a reply. The code 1 means success; all others are refusals.
type CodeAndValue = (i64, i64);

impl<'r, 'n> Run<'r, 'n> {
    fn new(call: &'r mut Call<'n>, keys: &'r [Bytes], arguments: &'r [Bytes]) -> Self {
        call.in_script = true;
        Self {
            call,
            keys,
            arguments,
        }
    }

    fn key(&self, number: usize) -> Result<&'r Bytes, Failure> {
        self.keys.get(number - 1).ok_or(Failure::NOT_OURS)
    }

    fn text(&self, number: usize) -> Result<&'r Bytes, Failure> {
        self.arguments.get(number - 1).ok_or(Failure::NOT_OURS)
    }

    fn number(&self, number: usize) -> Result<i64, Failure> {
        integer(self.text(number)?).ok_or(Failure::NOT_OURS)
    }

    /// An argument that may be missing or empty.
    fn optional(&self, number: usize) -> Option<&'r Bytes> {
        let argument = self.arguments.get(number - 1);
        argument.filter(|text| !text.is_empty())
    }

    /// The clock of the server in microseconds.
    fn us(&self) -> i64 {
        self.call.now.as_micros().cast_signed()
    }

    /// `redis.call` of the scripts.
    fn redis(&mut self, words: &[&[u8]]) -> CommandResult {
        let words: Vec<Bytes> = words.iter().map(|it| Bytes::copy_from_slice(it)).collect();
        (self.call.execute)(self.call, &words)
    }

    fn get(&mut self, key: &[u8]) -> Result<Option<Bytes>, Failure> {
        let Response::Bulk(text) = self.redis(&[b"GET", key])? else {
            return Ok(None);
        };
        Ok(Some(text))
    }

    fn pttl(&mut self, key: &[u8]) -> Result<i64, Failure> {
        let Response::Integer(left) = self.redis(&[b"PTTL", key])? else {
            return Ok(0);
        };
        Ok(left)
    }

    fn set(&mut self, key: &[u8], value: &[u8], millis: i64) -> CommandResult {
        self.redis(&[b"SET", key, value, b"PX", millis.to_string().as_bytes()])
    }

    fn pexpire(&mut self, key: &[u8], millis: i64) -> CommandResult {
        self.redis(&[b"PEXPIRE", key, millis.to_string().as_bytes()])
    }

    /// Renews the lease to `ARGV[2]`, but never shortens it.
    fn lengthen(&mut self, lock: &[u8], left: i64) -> CommandResult {
        self.pexpire(lock, left.max(self.number(2)?))
    }

    /// Sends a message to the channel `ARGV[channel]`. Uses `SPUBLISH` if `ARGV[sharded]` exists, and `PUBLISH` otherwise. Errors
    /// do not matter, because waiters also have a timer.
    fn publish(&mut self, channel: usize, sharded: usize, message: &[u8]) {
        if let Some(channel) = self.arguments.get(channel - 1) {
            let publish: &[u8] = match self.arguments.get(sharded - 1) {
                Some(_) => b"SPUBLISH",
                None => b"PUBLISH",
            };
            let _ = self.redis(&[publish, channel, message]);
        }
    }

    /// `refuse_command` of the scripts. `armed` is the number of the key that shows whether the node is armed.
    fn refuse_command(&mut self, armed: usize) -> Result<Option<CodeAndValue>, Failure> {
        if let Some(text) = self.optional(4)
            && self.get(self.key(armed)?)?.as_ref() != Some(text)
        {
            return Ok(Some((-1, 0)));
        }
        let deadline = self.number(3)?;
        Ok((deadline != 0 && self.us() > deadline).then_some((-3, 0)))
    }

    /// `refuse_token` of the scripts.
    fn refuse_token(&mut self, locks: usize) -> Result<Option<CodeAndValue>, Failure> {
        if self.optional(5).is_none() {
            return Ok(None);
        }
        let (token, us) = (self.number(5)?, self.us());
        let counters = self.keys.last().ok_or(Failure::NOT_OURS)?;
        let mut highest = 0;
        for number in 7..7 + locks {
            let mut score = self.redis(&[b"ZSCORE", counters, self.text(number)?])?;
            if score == Response::Null {
                score = self.redis(&[b"ZSCORE", counters, FLOOR])?;
            }
            if let Response::Score(score) = score {
                highest = score.max(highest);
            }
            if highest >= FencingToken::MAX.get().cast_signed() {
                let parts = [
                    b"WRONGTYPE the fencing counter of this lock holds no token: remove ",
                    self.text(number)?.as_ref(),
                    b" from ",
                    counters,
                ];
                return Err(Failure::of(&parts));
            }
        }
        if token <= highest {
            return Ok(Some((-4, highest)));
        }
        if token > us.max(highest).saturating_add(self.number(6)?) {
            return Ok(Some((-5, highest)));
        }
        let mut has_added = false;
        for number in 7..7 + locks {
            let added = self.redis(&[b"ZADD", counters, self.text(5)?, self.text(number)?])?;
            has_added |= added == Response::Integer(1);
        }
        if has_added && counters != COUNTERS {
            self.prune(counters, token)?;
        }
        Ok(None)
    }

    /// `prune` of the scripts.
    fn prune(&mut self, counters: &Bytes, token: i64) -> Result<(), Failure> {
        let (key, floor) = (self.call.key(counters), self.us().min(token) - 10_000_000);
        if let Some(Data::Scores(scores)) = self.call.value(counters)
            && scores.len() > 16
            && scores.values().any(|score| *score <= floor)
        {
            let mut kept = scores.clone();
            kept.retain(|_, score| *score > floor);
            kept.insert(Bytes::from_static(FLOOR), floor);
            let (store, now) = (&mut self.call.node.store, self.call.now);
            store.insert(&key, Data::Scores(kept), Expiry::Never, now)?;
        }
        Ok(())
    }

    /// The reply: `{code, value, clock of the server}`.
    fn answer(&self, (code, value): CodeAndValue) -> Response {
        Response::array([code, value, self.us()])
    }

    fn granted(&self) -> Response {
        self.answer((1, 0))
    }
}

/// Converts microseconds to milliseconds, and rounds up.
fn ceil_millis(us: i64) -> i64 {
    us.div_euclid(1_000) + i64::from(us.rem_euclid(1_000) > 0)
}

/// 1 if the key has this owner, -1 if it has another one, 0 if it does not exist.
fn compare(holder: Option<&Bytes>, owner: &Bytes) -> i64 {
    match holder {
        None => 0,
        Some(holder) if holder == owner => 1,
        Some(_) => -1,
    }
}

/// The state of several locks, for one owner.
struct Survey<'r> {
    /// Locks of this owner, with the time that is left of their leases.
    own: Vec<(&'r Bytes, i64)>,
    /// The longest lease of the locks that other owners have; -1 if one of them never expires.
    longest: Option<i64>,
}

impl<'r> Survey<'r> {
    fn of(run: &mut Run<'r, '_>, locks: &'r [Bytes], owner: &Bytes) -> Result<Self, Failure> {
        let mut survey = Self {
            own: Vec::new(),
            longest: None,
        };
        for lock in locks {
            let (holder, left) = (run.get(lock)?, run.pttl(lock)?);
            match compare(holder.as_ref(), owner) {
                0 => {}
                1 => survey.own.push((lock, left)),
                _ => {
                    let longest = survey.longest.unwrap_or(0);
                    let has_no_end = left < 0 || longest < 0;
                    survey.longest = Some(if has_no_end { -1 } else { longest.max(left) });
                }
            }
        }
        Ok(survey)
    }
}

fn acquire(run: &mut Run<'_, '_>) -> CommandResult {
    let count = run.arguments.len().checked_sub(6);
    let count = count.filter(|count| *count > 0).ok_or(Failure::NOT_OURS)?;
    if let Some(refusal) = run.refuse_command(count + 1)? {
        return Ok(run.answer(refusal));
    }
    let locks = run.keys.get(..count).ok_or(Failure::NOT_OURS)?;
    if let Some(longest) = Survey::of(run, locks, run.text(1)?)?.longest {
        return Ok(run.answer((0, longest)));
    }
    if let Some(refusal) = run.refuse_token(count)? {
        return Ok(run.answer(refusal));
    }
    for lock in locks {
        let (owner, lease) = (run.text(1)?, run.text(2)?);
        let taken = run.redis(&[b"SET", lock, owner, b"NX", b"PX", lease])?;
        if taken == Response::Null {
            let left = run.pttl(lock)?;
            run.lengthen(lock, left)?;
        }
    }
    Ok(run.granted())
}

fn extend(run: &mut Run<'_, '_>) -> CommandResult {
    let survey = Survey::of(run, run.keys, run.text(1)?)?;
    if let Some(longest) = survey.longest {
        return Ok(run.answer((-1, longest)));
    }
    if survey.own.len() < run.keys.len() {
        return Ok(run.answer((0, 0)));
    }
    for (lock, left) in survey.own {
        run.lengthen(lock, left)?;
    }
    Ok(run.granted())
}

fn hand_over(run: &mut Run<'_, '_>) -> CommandResult {
    let count = (run.arguments.len().saturating_sub(8) / 2).max(1);
    let locks = run.keys.get(..count).ok_or(Failure::NOT_OURS)?;
    let (former, kind) = (run.text(7 + count)?, run.number(8 + count)?);
    let (adopts, is_mark) = (kind == 1, kind == 2);
    let Survey { own, longest } = Survey::of(run, locks, former)?;
    let released = longest.map_or(i64::from(own.len() == count), |_| -1);
    let (mut lease, deadline) = (run.number(2)?, run.number(3)?);
    if is_mark && deadline != 0 {
        let left = deadline.saturating_sub(run.us()).saturating_add(999) / 1_000;
        lease = lease.min(left.max(2_000));
    }
    let mut refusal = if is_mark {
        None
    } else {
        run.refuse_command(count + 1)?
    };
    let may_be_repeated = count == 1 && run.text(5)?.is_empty() && !adopts;
    if let Some(left) = longest.filter(|_| refusal.is_none() && may_be_repeated)
        && run.get(run.key(1)?)?.as_ref() == Some(run.text(1)?)
    {
        run.pexpire(run.key(1)?, left.max(lease))?;
        return Ok(Response::array([1, 0, run.us(), released]));
    }
    if refusal.is_none() && (longest.is_some() || adopts && released == 0) {
        refusal = Some((0, longest.unwrap_or(-2)));
    }
    if refusal.is_none() {
        refusal = run.refuse_token(count)?;
    }
    for (channel, lock) in (9 + count..).zip(locks) {
        if refusal.is_none() {
            let is_shorter = run.pttl(lock)? > lease;
            run.set(lock, run.text(1)?, lease)?;
            if is_shorter {
                run.publish(channel, 9 + 2 * count, b"free");
            }
        } else if !adopts && run.get(lock)?.as_ref() == Some(former) {
            run.redis(&[b"DEL", lock])?;
            run.publish(channel, 9 + 2 * count, b"free");
        }
    }
    let (code, value) = refusal.unwrap_or((1, 0));
    Ok(Response::array([code, value, run.us(), released]))
}

fn inspect(run: &mut Run<'_, '_>) -> CommandResult {
    let lock = run.key(1)?;
    let (owner, left) = (run.get(lock)?, run.pttl(lock)?);
    let start = |owner: Bytes| Response::Bulk(owner.slice(..owner.len().min(1_024)));
    let owner = owner.map_or(Response::Null, start);
    Ok(Response::Array(vec![owner, left.into()]))
}

fn release(run: &mut Run<'_, '_>) -> CommandResult {
    let (locks, mut codes) = (run.keys, Vec::new());
    for (place, lock) in locks.iter().enumerate() {
        let holder = mget(run, lock)?;
        codes.push(compare(holder.as_ref(), run.text(place + 1)?));
    }
    let released = (1..).zip(&codes).filter(|(_, code)| **code == 1);
    for (number, _) in released.clone() {
        run.redis(&[b"DEL", run.key(number)?])?;
    }
    for (number, _) in released {
        if locks.len() > 1 && run.arguments.len() == locks.len() {
            let key: &[u8] = run.key(number)?;
            let channel = [key, b":quorlock-free:{", key, b"}"].concat();
            let _ = run.redis(&[b"PUBLISH", &channel, b"free"]);
        } else {
            run.publish(locks.len() + number, 2 * locks.len() + 1, b"free");
        }
    }
    if codes.iter().all(|code| *code == 1) {
        return Ok(Response::Integer(1));
    }
    Ok(Response::array(codes))
}

/// Reads a key as `MGET` does, which treats a key of another type as missing.
fn mget(run: &mut Run<'_, '_>, key: &Bytes) -> Result<Option<Bytes>, Failure> {
    match run.get(key) {
        Err(failure) if failure == Failure::WRONG_TYPE => Ok(None),
        value => value,
    }
}

/// The captures of the pattern in `arm.lua`: `^(%u):(%w+):(%d+):?(%d*)$`.
fn armed_fields(stored: &[u8]) -> Option<(&str, &str, &str, &str)> {
    let mut fields = core::str::from_utf8(stored).ok()?.splitn(4, ':');
    let (state, run_id, ttl) = (fields.next()?, fields.next()?, fields.next()?);
    let since = fields.next().unwrap_or_default();
    let fits = matches!(state.as_bytes(), [b'A'..=b'Z'])
        && !run_id.is_empty()
        && run_id.bytes().all(|it| it.is_ascii_alphanumeric())
        && !ttl.is_empty()
        && ttl
            .bytes()
            .chain(since.bytes())
            .all(|it| it.is_ascii_digit());
    fits.then_some((state, run_id, ttl, since))
}

/// Arms the node, unless it may have forgotten a lock. The key of an armed node contains `A:<run id>:<longest lease>`.
/// During a quarantine, it contains `Q:<run id>:<longest lease>:<start in µs>`.
fn arm(run: &mut Run<'_, '_>) -> CommandResult {
    let (key, us) = (run.key(1)?, run.us());
    let (run_id, max_ttl) = (run.text(1)?, run.text(2)?);
    let armed = [b"A:", run_id.as_ref(), b":", max_ttl].concat();
    let stored = run.get(key)?;
    let at_once = stored.is_none() && run.optional(3).is_some_and(|word| word.as_ref() == b"1");
    if at_once {
        run.redis(&[b"SET", key, &armed])?;
    }
    if at_once || stored.as_deref() == Some(&*armed) {
        return Ok(run.granted());
    }
    let stored = stored.unwrap_or_default();
    let (state, stored_id, ttl, since) = armed_fields(&stored).unwrap_or_default();
    if !ttl.is_empty() && ttl != max_ttl {
        return Ok(run.answer((-2, ttl.parse().unwrap_or(i64::MAX))));
    }
    let whole = run.number(2)?.saturating_mul(1_000);
    let since = since.parse::<i64>().ok();
    let since = since.filter(|since| state == "Q" && stored_id == run_id && *since <= us);
    let left = whole - since.map_or(0, |since| us - since);
    if left <= 0 && since.is_some() {
        run.redis(&[b"SET", key, &armed])?;
        return Ok(run.granted());
    }
    if since.is_none() {
        let us = us.to_string();
        let quarantined = [b"Q:", run_id.as_ref(), b":", max_ttl, b":", us.as_bytes()];
        run.redis(&[b"SET", key, &quarantined.concat()])?;
    }
    Ok(run.answer((-1, ceil_millis(left))))
}

/// A place in the queue of a lock: `<waiter>:<end of the place>`.
struct QueueEntry<'q> {
    text: &'q [u8],
    waiter: &'q [u8],
    /// When the place ends, by the clock of the server in microseconds.
    ends: i64,
}

/// The length of a place.
const PLACE_LENGTH: usize = 78;
/// The length of the name of a waiting client.
const WAITER_LENGTH: usize = 61;
/// The most places in a queue.
const MOST_PLACES: usize = 256;

fn places(queue: &[u8]) -> impl Iterator<Item = QueueEntry<'_>> {
    queue.chunks(PLACE_LENGTH).map(|text| QueueEntry {
        text,
        waiter: text.get(..WAITER_LENGTH).unwrap_or(text),
        ends: text
            .get(WAITER_LENGTH + 1..)
            .and_then(|digits| core::str::from_utf8(digits).ok()?.parse().ok())
            .unwrap_or(0),
    })
}

fn place_of(waiter: &[u8], ends: i64) -> Vec<u8> {
    [waiter, b":", format!("{ends:016}").as_bytes()].concat()
}

/// Writes a queue with the `others` and a new place for `waiter`, which lasts for `millis`.
fn join_queue(
    run: &mut Run<'_, '_>,
    queue: &Bytes,
    others: &[QueueEntry<'_>],
    waiter: &Bytes,
    millis: i64,
) {
    let us = run.us();
    let ends = millis.saturating_mul(1_000).saturating_add(us);
    let last = others.iter().map(|place| place.ends).fold(ends, i64::max);
    let mut places: Vec<&[u8]> = others.iter().map(|place| place.text).collect();
    let own = place_of(waiter, ends);
    places.push(&own);
    // if there is no memory for the place, the reply is the same
    let _ = run.set(queue, &places.concat(), ceil_millis(last - us));
}

/// Lets the place of `waiter` last for `ARGV[9]` from now. Returns false if it has no place in this `text`, or the write fails.
fn renew_place(
    run: &mut Run<'_, '_>,
    queue: &Bytes,
    text: &[u8],
    waiter: &Bytes,
) -> Result<bool, Failure> {
    let Some(own) = places(text).position(|place| place.waiter == waiter) else {
        return Ok(false);
    };
    let millis = run.number(9)?;
    let ends = millis.saturating_mul(1_000).saturating_add(run.us());
    let renewed = place_of(waiter, ends);
    let texts = places(text)
        .enumerate()
        .map(|(at, place)| if at == own { &renewed } else { place.text });
    let text = texts.collect::<Vec<_>>().concat();
    if run.redis(&[b"SET", queue, &text, b"KEEPTTL"]).is_err() {
        return Ok(false);
    }
    if run.pttl(queue)? < millis {
        run.pexpire(queue, millis)?;
    }
    Ok(true)
}

fn acquire_fair(run: &mut Run<'_, '_>) -> CommandResult {
    if let Some(refusal) = run.refuse_command(2)? {
        return Ok(run.answer(refusal));
    }
    let (lock, us) = (run.key(1)?, run.us());
    let (holder, left) = (run.get(lock)?, run.pttl(lock)?);
    let held = compare(holder.as_ref(), run.text(1)?);
    if held == 1 {
        run.lengthen(lock, left)?;
        return Ok(run.granted());
    }
    let queue = run.key(if run.optional(4).is_some() { 3 } else { 2 })?;
    let waiter = run.text(8)?;
    let text = run.get(queue)?.unwrap_or_default();
    let others = places(&text).filter(|place| place.waiter != waiter && place.ends > us);
    let others: Vec<QueueEntry<'_>> = others.collect();
    let first = others.iter().min_by_key(|place| place.waiter);
    let refusal = match first {
        _ if held != 0 => (0, left),
        Some(first) if waiter.is_empty() || *first.waiter <= **waiter => {
            (-6, ceil_millis(first.ends - us))
        }
        _ => match run.refuse_token(1)? {
            Some(too_low @ (-4, _)) => too_low,
            Some(refusal) => return Ok(run.answer(refusal)),
            None => {
                run.set(lock, run.text(1)?, run.number(2)?)?;
                return Ok(run.granted());
            }
        },
    };
    if !waiter.is_empty() && !renew_place(run, queue, &text, waiter)? && others.len() < MOST_PLACES
    {
        join_queue(run, queue, &others, waiter, run.number(9)?);
    }
    Ok(run.answer(refusal))
}

fn release_fair(run: &mut Run<'_, '_>) -> CommandResult {
    let (lock, queue, us) = (run.key(1)?, run.key(2)?, run.us());
    let holder = mget(run, lock)?;
    let released = compare(holder.as_ref(), run.text(1)?);
    let waiter = run.text(2)?;
    let text = run.get(queue)?.unwrap_or_default();
    let others = places(&text).filter(|place| place.waiter != waiter && place.ends > us);
    let others: Vec<QueueEntry<'_>> = others.collect();
    let had_place = places(&text).any(|place| place.waiter == waiter);
    let first = others.iter().map(|place| place.waiter).min();
    if released == 1 {
        run.redis(&[b"DEL", lock])?;
    }
    if let Some(joins) = run.optional(3).filter(|_| others.len() < MOST_PLACES) {
        join_queue(run, queue, &others, joins, run.number(4)?);
        if first.is_none_or(|first| **joins < *first) {
            return Ok(released.into());
        }
    } else if had_place && others.is_empty() {
        run.redis(&[b"DEL", queue])?;
    } else if had_place {
        let places: Vec<&[u8]> = others.iter().map(|place| place.text).collect();
        // if this fails, the place ends by itself
        let _ = run.redis(&[b"SET", queue, &places.concat(), b"KEEPTTL"]);
    }
    let was_first = first.is_some_and(|first| **waiter < *first);
    if released == 1 || (had_place && holder.is_none() && was_first) {
        run.publish(5, 6, first.unwrap_or(b"free"));
    }
    Ok(released.into())
}
