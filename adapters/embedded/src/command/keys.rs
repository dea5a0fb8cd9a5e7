//! The commands for keys: `GET`, `SET`, `DEL`, `EXISTS`, `TYPE`, `KEYS`, `DBSIZE`, `FLUSHDB`, `FLUSHALL`, expiry, sorted
//! sets for fencing tokens, and lists, which tests use as keys of a wrong type.

use bytes::Bytes;

use super::{Call, is_flush_mode};
use crate::glob;
use crate::reply::{CommandResult, Failure, Response};
use crate::request::integer;
use crate::store::{Data, Expiry, ListEnd};
use crate::time::ServerTime;

/// `DEL key [key ..]`.
pub(super) fn del(call: &mut Call<'_>, first: &Bytes, rest: &[Bytes]) -> CommandResult {
    Ok(count(call, first, rest, |call, name| {
        let key = call.key(name);
        call.world.store.remove(&key, call.now)
    }))
}

/// `EXISTS key [key ..]`: counts a key twice if it is named twice.
pub(super) fn exists(call: &mut Call<'_>, first: &Bytes, rest: &[Bytes]) -> CommandResult {
    Ok(count(call, first, rest, |call, name| {
        let key = call.key(name);
        call.world.store.value(&key, call.now).is_some()
    }))
}

fn count(
    call: &mut Call<'_>,
    first: &Bytes,
    rest: &[Bytes],
    each: impl Fn(&mut Call<'_>, &Bytes) -> bool,
) -> Response {
    let mut count = 0_usize;
    for name in core::iter::once(first).chain(rest) {
        count += usize::from(each(call, name));
    }
    count.into()
}

pub(super) fn type_of(call: &mut Call<'_>, name: &Bytes) -> CommandResult {
    let key = call.key(name);
    let value = call.world.store.value(&key, call.now);
    Ok(Response::Simple(value.map_or("none", Data::type_name)))
}

/// `KEYS pattern`, in alphabetical order.
pub(super) fn keys(call: &mut Call<'_>, pattern: &Bytes) -> CommandResult {
    let all = pattern.as_ref() == b"*";
    let names = call.world.store.names(call.session.database, call.now);
    let names = names.filter(|name| all || glob::fits(pattern, name));
    Ok(Response::Array(
        names.cloned().map(Response::Bulk).collect(),
    ))
}

/// `DBSIZE`, without expired keys. A real server counts them until it removes them.
pub(super) fn dbsize(call: &mut Call<'_>) -> CommandResult {
    Ok(call
        .world
        .store
        .names(call.session.database, call.now)
        .count()
        .into())
}

/// `FLUSHDB [SYNC|ASYNC]`.
pub(super) fn flushdb(call: &mut Call<'_>, mode: &[Bytes]) -> CommandResult {
    flush(call, mode, Some(call.session.database))
}

/// `FLUSHALL [SYNC|ASYNC]`.
pub(super) fn flushall(call: &mut Call<'_>, mode: &[Bytes]) -> CommandResult {
    flush(call, mode, None)
}

fn flush(call: &mut Call<'_>, mode: &[Bytes], database: Option<u8>) -> CommandResult {
    if !is_flush_mode(mode) {
        return Err(Failure::SYNTAX);
    }
    call.world.store.clear(database);
    Ok(Response::OK)
}

pub(super) fn get(call: &mut Call<'_>, name: &Bytes) -> CommandResult {
    let key = call.key(name);
    match call.world.store.value(&key, call.now) {
        None => Ok(Response::Null),
        Some(Data::List(_) | Data::Scores(_)) => Err(Failure::WRONG_TYPE),
        Some(Data::String(value)) => Ok(Response::Bulk(value.clone())),
    }
}

/// `SET key value [NX|XX] [GET] [EX s|PX ms|EXAT s|PXAT ms|KEEPTTL]`.
///
/// If the expiry is in the past, this still answers `OK`, and the next command removes the key. That is why a lock must not
/// use `PXAT`.
pub(super) fn set(
    call: &mut Call<'_>,
    name: &Bytes,
    value: &Bytes,
    options: &[Bytes],
) -> CommandResult {
    let options = Options::parse(options)?;
    let expiry = options
        .lease
        .map(|lease| lease.expiry(call.now))
        .transpose()?;
    let previous = options.get.then(|| get(call, name)).transpose()?;

    let key = call.key(name);
    let current = call.world.store.expiry(&key, call.now);
    let wanted = match options.condition {
        None => true,
        Some(Existence::Absent) => current.is_none(),
        Some(Existence::Present) => current.is_some(),
    };
    if wanted {
        let kept = current.filter(|_| options.keep);
        let expiry = expiry.or(kept).unwrap_or(Expiry::Never);
        let value = Data::String(value.clone());
        call.world.store.insert(&key, value, expiry, call.now)?;
    }
    Ok(previous.unwrap_or(if wanted { Response::OK } else { Response::Null }))
}

#[derive(Default)]
struct Options<'a> {
    condition: Option<Existence>,
    get: bool,
    keep: bool,
    lease: Option<ExpiryOption<'a>>,
}

#[derive(Clone, Copy, PartialEq, Eq)]
enum Existence {
    Absent,
    Present,
}

/// The expiry, as the client has written it.
#[derive(Clone, Copy)]
struct ExpiryOption<'a> {
    text: &'a [u8],
    unit: Unit,
}

/// How many milliseconds one unit has, and from when the units count.
type Unit = (i64, Since);

#[derive(Clone, Copy, PartialEq, Eq)]
enum Since {
    Epoch,
    Now,
}

impl<'a> Options<'a> {
    /// An option may be repeated, but two different ones of the same kind are a syntax error.
    fn parse(options: &'a [Bytes]) -> Result<Self, Failure> {
        let mut parsed = Self::default();
        let mut rest = options;
        while let [option, later @ ..] = rest {
            rest = match option.to_ascii_lowercase().as_slice() {
                b"nx" => parsed.require(Existence::Absent, later),
                b"xx" => parsed.require(Existence::Present, later),
                b"get" => {
                    parsed.get = true;
                    Some(later)
                }
                b"keepttl" if parsed.lease.is_none() => {
                    parsed.keep = true;
                    Some(later)
                }
                b"ex" => parsed.expire((1_000, Since::Now), later),
                b"exat" => parsed.expire((1_000, Since::Epoch), later),
                b"px" => parsed.expire((1, Since::Now), later),
                b"pxat" => parsed.expire((1, Since::Epoch), later),
                _ => None,
            }
            .ok_or(Failure::SYNTAX)?;
        }
        Ok(parsed)
    }

    fn require(&mut self, condition: Existence, later: &'a [Bytes]) -> Option<&'a [Bytes]> {
        let agrees = self.condition.is_none_or(|known| known == condition);
        self.condition = Some(condition);
        agrees.then_some(later)
    }

    fn expire(&mut self, unit: Unit, later: &'a [Bytes]) -> Option<&'a [Bytes]> {
        let (text, later) = later.split_first()?;
        let agrees = self.lease.is_none_or(|known| known.unit == unit);
        self.lease = Some(ExpiryOption { text, unit });
        (agrees && !self.keep).then_some(later)
    }
}

impl ExpiryOption<'_> {
    /// The time of expiry. Neither the number nor the result may be less than 1, or exceed 64 bits.
    fn expiry(self, now: ServerTime) -> Result<Expiry, Failure> {
        let number = integer(self.text).ok_or(Failure::NOT_AN_INTEGER)?;
        let (factor, since) = self.unit;
        let base = match since {
            Since::Epoch => 0,
            Since::Now => now.as_millis(),
        };
        Some(number)
            .filter(|&number| number > 0)
            .and_then(|number| number.checked_mul(factor))
            .and_then(|millis| millis.checked_add(base))
            .map(Expiry::At)
            .ok_or_else(|| Failure::expire_time("set"))
    }
}

/// `PTTL key`, in milliseconds. -2 if the key does not exist, and -1 if it never expires.
pub(super) fn pttl(call: &mut Call<'_>, name: &Bytes) -> CommandResult {
    Ok(left(call, name).into())
}

/// `TTL key`, in seconds, rounded to the nearest.
pub(super) fn ttl(call: &mut Call<'_>, name: &Bytes) -> CommandResult {
    let left = left(call, name);
    let seconds = left.saturating_add(500) / 1_000;
    Ok(if left < 0 { left } else { seconds }.into())
}

fn left(call: &mut Call<'_>, name: &Bytes) -> i64 {
    let key = call.key(name);
    match call.world.store.expiry(&key, call.now) {
        None => -2,
        Some(Expiry::Never) => -1,
        Some(Expiry::At(deadline)) => deadline.saturating_sub(call.now.as_millis()),
    }
}

pub(super) fn persist(call: &mut Call<'_>, name: &Bytes) -> CommandResult {
    let key = call.key(name);
    let Some(Expiry::At(_)) = call.world.store.expiry(&key, call.now) else {
        return Ok(false.into());
    };
    call.world.store.set_expiry(&key, Expiry::Never);
    Ok(true.into())
}

/// `PEXPIRE key milliseconds [NX|XX|GT|LT]`. Deletes the key if the new time is not later than now.
pub(super) fn pexpire(
    call: &mut Call<'_>,
    name: &Bytes,
    millis: &Bytes,
    options: &[Bytes],
) -> CommandResult {
    let allows = condition(options)?;
    let millis = integer(millis).ok_or(Failure::NOT_AN_INTEGER)?;
    let now = call.now.as_millis();
    let deadline = now
        .checked_add(millis)
        .ok_or_else(|| Failure::expire_time("pexpire"))?;
    let key = call.key(name);
    let Some(current) = call.world.store.expiry(&key, call.now) else {
        return Ok(false.into());
    };
    if !allows(current, deadline) {
        return Ok(false.into());
    }
    if deadline <= now {
        call.world.store.remove(&key, call.now);
    } else {
        call.world.store.set_expiry(&key, Expiry::At(deadline));
    }
    Ok(true.into())
}

/// Reads the options of `PEXPIRE`, which exist since Redis 7.0. The result says whether they allow a new expiry.
fn condition(options: &[Bytes]) -> Result<impl Fn(Expiry, i64) -> bool, Failure> {
    let (mut nx, mut xx, mut gt, mut lt) = (false, false, false, false);
    for option in options {
        match option.to_ascii_lowercase().as_slice() {
            b"nx" => nx = true,
            b"xx" => xx = true,
            b"gt" => gt = true,
            b"lt" => lt = true,
            _ => return Err(Failure::of(&[b"ERR Unsupported option ", option])),
        }
    }
    if nx && (xx || gt || lt) {
        return Err(Failure::fixed(
            "ERR NX and XX, GT or LT options at the same time are not compatible",
        ));
    }
    if gt && lt {
        return Err(Failure::fixed(
            "ERR GT and LT options at the same time are not compatible",
        ));
    }
    Ok(move |current, deadline| match current {
        Expiry::At(current) => !nx && (!gt || deadline > current) && (!lt || deadline < current),
        // for `GT` and `LT`, this is the latest expiry
        Expiry::Never => !xx && !gt,
    })
}

/// `LPUSH key element [element ..]`.
pub(super) fn lpush(
    call: &mut Call<'_>,
    name: &Bytes,
    first: &Bytes,
    rest: &[Bytes],
) -> CommandResult {
    push(call, name, first, rest, ListEnd::Left)
}

/// `RPUSH key element [element ..]`.
pub(super) fn rpush(
    call: &mut Call<'_>,
    name: &Bytes,
    first: &Bytes,
    rest: &[Bytes],
) -> CommandResult {
    push(call, name, first, rest, ListEnd::Right)
}

fn push(
    call: &mut Call<'_>,
    name: &Bytes,
    first: &Bytes,
    rest: &[Bytes],
    end: ListEnd,
) -> CommandResult {
    let key = call.key(name);
    let elements: Vec<&Bytes> = core::iter::once(first).chain(rest).collect();
    Ok(call
        .world
        .store
        .push(&key, &elements, end, call.now)?
        .into())
}

/// `LRANGE key start stop`. Both ends are included. Negative numbers count from the end of the list.
pub(super) fn lrange(
    call: &mut Call<'_>,
    name: &Bytes,
    start: &Bytes,
    stop: &Bytes,
) -> CommandResult {
    let start = integer(start).ok_or(Failure::NOT_AN_INTEGER)?;
    let stop = integer(stop).ok_or(Failure::NOT_AN_INTEGER)?;
    let key = call.key(name);
    let list = match call.world.store.value(&key, call.now) {
        None => return Ok(Response::Array(Vec::new())),
        Some(Data::Scores(_) | Data::String(_)) => return Err(Failure::WRONG_TYPE),
        Some(Data::List(list)) => list,
    };
    let skipped = index(start, list.len()).unwrap_or(0);
    let end = index(stop, list.len()).map_or(0, |stop| stop.saturating_add(1));
    let elements = list.iter().skip(skipped).take(end.saturating_sub(skipped));
    Ok(Response::Array(
        elements.cloned().map(Response::Bulk).collect(),
    ))
}

/// The place of an index, which may be after the end of the list. `None` if it is before the first element.
fn index(index: i64, length: usize) -> Option<usize> {
    if index < 0 {
        let back = usize::try_from(index.unsigned_abs()).ok()?;
        length.checked_sub(back)
    } else {
        Some(usize::try_from(index).unwrap_or(usize::MAX))
    }
}

/// `ZADD key [XX] [GT] [CH] score member [score member ...]`, only with whole numbers. `XX` adds no new member, and `GT` never
/// lowers a score. The reply counts new members, and with `CH` also those with a new score.
pub(super) fn zadd(
    call: &mut Call<'_>,
    name: &Bytes,
    first: &Bytes,
    rest: &[Bytes],
) -> CommandResult {
    if rest.is_empty() {
        return Err(Failure::arity("zadd"));
    }
    let (mut adds, mut only_greater, mut counts_changes) = (true, false, false);
    let words = core::iter::once(first).chain(rest).skip_while(|word| {
        match word.to_ascii_lowercase().as_slice() {
            b"gt" => only_greater = true,
            b"ch" => counts_changes = true,
            b"xx" => adds = false,
            _ => return false,
        }
        true
    });
    let words: Vec<&Bytes> = words.collect();
    let (pairs @ [_, ..], []) = words.as_chunks() else {
        return Err(Failure::SYNTAX);
    };
    let scores = pairs.iter().map(|[score, _]| integer(score));
    let scores: Option<Vec<i64>> = scores.collect();
    let scores = scores.ok_or(Failure::NOT_A_FLOAT)?;
    let mut counted = 0;
    for ([_, member], score) in pairs.iter().zip(scores) {
        let before = score_of(call, name, member)?;
        let changes = match before {
            None => adds,
            Some(before) => score > before || score < before && !only_greater,
        };
        if changes {
            let key = call.key(name);
            call.world.store.set_score(&key, member, score, call.now)?;
            counted += i64::from(before.is_none() || counts_changes);
        }
    }
    Ok(Response::Integer(counted))
}

pub(super) fn zscore(call: &mut Call<'_>, name: &Bytes, member: &Bytes) -> CommandResult {
    Ok(score_of(call, name, member)?.map_or(Response::Null, Response::Score))
}

fn score_of(call: &mut Call<'_>, name: &Bytes, member: &Bytes) -> Result<Option<i64>, Failure> {
    let key = call.key(name);
    match call.world.store.value(&key, call.now) {
        None => Ok(None),
        Some(Data::Scores(scores)) => Ok(scores.get(member).copied()),
        Some(Data::List(_) | Data::String(_)) => Err(Failure::WRONG_TYPE),
    }
}
