//! The commands for keys: `GET`, `SET`, `DEL`, `EXISTS`, `TYPE`, `KEYS`, `DBSIZE`, `FLUSHDB`, `FLUSHALL`, expiry, sorted
//! sets for fencing tokens, and lists, which tests use as keys of a wrong type.

use bytes::Bytes;

use crate::call::Call;
use crate::glob;
use crate::store::{Data, Expiry, ListEnd};
use crate::time::ServerTime;
use crate::wire::{CommandResult, Failure, Response, integer, is_flush_mode};

/// `DEL key [key ..]`.
pub(super) fn del(call: &mut Call<'_>, names: &[Bytes]) -> CommandResult {
    let found = names.iter().filter(|name| {
        let key = call.key(name);
        call.node.store.remove(&key, call.now)
    });
    Ok(found.count().into())
}

/// `EXISTS key [key ..]`: counts a key twice if it is named twice.
pub(super) fn exists(call: &mut Call<'_>, names: &[Bytes]) -> CommandResult {
    let found = names.iter().filter(|name| {
        let key = call.key(name);
        call.node.store.value(&key, call.now).is_some()
    });
    Ok(found.count().into())
}

pub(super) fn type_of(call: &mut Call<'_>, name: &Bytes) -> CommandResult {
    let key = call.key(name);
    let value = call.node.store.value(&key, call.now);
    Ok(Response::Simple(value.map_or("none", Data::type_name)))
}

/// `KEYS pattern`, in alphabetical order.
pub(super) fn keys(call: &mut Call<'_>, pattern: &Bytes) -> CommandResult {
    let all = pattern.as_ref() == b"*";
    let names = call.node.store.names(call.session.database, call.now);
    let names = names.filter(|name| all || glob::fits(pattern, name));
    Ok(Response::Array(
        names.cloned().map(Response::Bulk).collect(),
    ))
}

/// `DBSIZE`, without expired keys. A real server counts them until it removes them.
pub(super) fn dbsize(call: &mut Call<'_>) -> CommandResult {
    let names = call.node.store.names(call.session.database, call.now);
    Ok(names.count().into())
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
    call.node.store.clear(database);
    Ok(Response::OK)
}

pub(super) fn get(call: &mut Call<'_>, name: &Bytes) -> CommandResult {
    let key = call.key(name);
    match call.node.store.value(&key, call.now) {
        None => Ok(Response::Null),
        Some(Data::List(_) | Data::Scores(_)) => Err(Failure::WRONG_TYPE),
        Some(Data::String(value)) => Ok(Response::Bulk(value.clone())),
    }
}

/// `SET key value [NX|XX] [GET] [EX s|PX ms|EXAT s|PXAT ms|KEEPTTL]`.
///
/// If the expiry is in the past, this still answers `OK`, but the key has already expired. So a lock must not use `PXAT`.
pub(super) fn set(
    call: &mut Call<'_>,
    name: &Bytes,
    value: &Bytes,
    options: &[Bytes],
) -> CommandResult {
    let options = Options::parse(options)?;
    let expiry = options.expiry(call.now)?;
    let previous = options.get.then(|| get(call, name)).transpose()?;

    let key = call.key(name);
    let current = call.node.store.expiry(&key, call.now);
    let wanted = options.exists.is_none_or(|it| it == current.is_some());
    if wanted {
        let kept = current.filter(|_| options.keep);
        let expiry = expiry.or(kept).unwrap_or(Expiry::Never);
        let value = Data::String(value.clone());
        call.node.store.insert(&key, value, expiry, call.now)?;
    }
    Ok(previous.unwrap_or(if wanted { Response::OK } else { Response::Null }))
}

/// The options of `SET`. Their names are in lower case.
#[derive(Default)]
struct Options<'a> {
    /// Whether the key must exist (`XX`) or must not (`NX`).
    exists: Option<bool>,
    get: bool,
    keep: bool,
    /// The option for the expiry, and its number.
    lease: Option<(Vec<u8>, &'a [u8])>,
}

impl<'a> Options<'a> {
    /// An option may be repeated, but two different ones of the same kind are a syntax error.
    fn parse(words: &'a [Bytes]) -> Result<Self, Failure> {
        let (mut parsed, mut words) = (Self::default(), words.iter());
        while let Some(word) = words.next() {
            let word = word.to_ascii_lowercase();
            let has_other_lease = parsed.lease.as_ref().is_some_and(|(it, _)| *it != word);
            match word.as_slice() {
                b"nx" if parsed.exists != Some(true) => parsed.exists = Some(false),
                b"xx" if parsed.exists != Some(false) => parsed.exists = Some(true),
                b"get" => parsed.get = true,
                b"keepttl" if !has_other_lease => parsed.keep = true,
                b"ex" | b"exat" | b"px" | b"pxat" if !parsed.keep && !has_other_lease => {
                    parsed.lease = Some((word, words.next().ok_or(Failure::SYNTAX)?));
                }
                _ => return Err(Failure::SYNTAX),
            }
        }
        Ok(parsed)
    }

    /// The time of expiry, if an option sets one. The number must be at least 1, and the result must fit into 64 bits.
    fn expiry(&self, now: ServerTime) -> Result<Option<Expiry>, Failure> {
        let Some((option, number)) = &self.lease else {
            return Ok(None);
        };
        let number = integer(number).ok_or(Failure::NOT_AN_INTEGER)?;
        let factor = if option.starts_with(b"e") { 1_000 } else { 1 };
        let is_absolute = option.ends_with(b"at");
        let base = if is_absolute { 0 } else { now.as_millis() };
        let millis = number.checked_mul(factor).filter(|millis| *millis > 0);
        let at = millis.and_then(|millis| millis.checked_add(base));
        let at = at.ok_or_else(|| Failure::expire_time("set"))?;
        Ok(Some(Expiry::At(at)))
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
    match call.node.store.expiry(&key, call.now) {
        None => -2,
        Some(Expiry::Never) => -1,
        Some(Expiry::At(deadline)) => deadline.saturating_sub(call.now.as_millis()),
    }
}

pub(super) fn persist(call: &mut Call<'_>, name: &Bytes) -> CommandResult {
    let key = call.key(name);
    let Some(Expiry::At(_)) = call.node.store.expiry(&key, call.now) else {
        return Ok(false.into());
    };
    call.node.store.set_expiry(&key, Expiry::Never);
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
    let current = call.node.store.expiry(&key, call.now);
    if !current.is_some_and(|current| allows(current, deadline)) {
        return Ok(false.into());
    }
    if deadline <= now {
        call.node.store.remove(&key, call.now);
    } else {
        call.node.store.set_expiry(&key, Expiry::At(deadline));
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
pub(super) fn lpush(call: &mut Call<'_>, name: &Bytes, elements: &[Bytes]) -> CommandResult {
    push(call, name, elements, ListEnd::Left)
}

/// `RPUSH key element [element ..]`.
pub(super) fn rpush(call: &mut Call<'_>, name: &Bytes, elements: &[Bytes]) -> CommandResult {
    push(call, name, elements, ListEnd::Right)
}

fn push(call: &mut Call<'_>, name: &Bytes, elements: &[Bytes], end: ListEnd) -> CommandResult {
    let key = call.key(name);
    Ok(call.node.store.push(&key, elements, end, call.now)?.into())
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
    let list = match call.node.store.value(&key, call.now) {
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
pub(super) fn zadd(call: &mut Call<'_>, name: &Bytes, words: &[Bytes]) -> CommandResult {
    if words.len() == 1 {
        return Err(Failure::arity("zadd"));
    }
    let (mut adds, mut only_greater, mut counts_changes) = (true, false, false);
    let words = words.iter().skip_while(|word| {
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
            call.node.store.set_score(&key, member, score, call.now)?;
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
    match call.node.store.value(&key, call.now) {
        None => Ok(None),
        Some(Data::Scores(scores)) => Ok(scores.get(member).copied()),
        Some(Data::List(_) | Data::String(_)) => Err(Failure::WRONG_TYPE),
    }
}
