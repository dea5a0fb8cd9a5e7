//! The script for fenced writes to Redis, `tests/fencing/apply.lua`, on real servers.
#![allow(
    clippy::expect_used,
    clippy::panic,
    clippy::unwrap_used,
    reason = "a test that can't go on fails with the words at hand"
)]

use core::time::Duration;
use std::thread::sleep;

use quorlock_resp::{Frame, Value};
use quorlock_tests::connection::Connection;
use quorlock_tests::on_each_make;
use quorlock_tests::servers::{Options, Server};

on_each_make!(
    a_stale_write_is_refused,
    a_stale_write_is_refused_after_the_value_has_expired,
    a_stale_write_is_refused_before_the_next_holder_writes,
    a_write_without_a_token_is_refused,
    nothing_is_written_if_tokens_can_not_be_compared,
);

const SCRIPT: &str = include_str!("../../fencing/apply.lua");
const KEY: &str = "{stock:7}";
const HIGHEST: &str = "{stock:7}:token";
/// As large as real tokens: Lua would lose digits if the script formatted them.
const TOKEN: i64 = 1_700_000_000_000_123;

/// Writes with the token of a holder; `later` is the distance to the first holder's token.
fn write(connection: &mut Connection, later: i64, value: &[&str]) -> Frame {
    let token = (TOKEN + later).to_string();
    let call = ["EVAL", SCRIPT, "2", KEY, HIGHEST, &token];
    connection.call(&[&call, value].concat())
}

/// The two numbers in a reply.
fn answer(frame: &Frame) -> (i64, i64) {
    let Value::Array(items) = frame.value() else {
        panic!("{:?}", frame.value())
    };
    match items.collect::<Vec<_>>()[..] {
        [Value::Integer(code), Value::Integer(token)] => (code, token - TOKEN),
        ref other => panic!("{other:?}"),
    }
}

fn text(connection: &mut Connection, key: &str) -> Option<String> {
    let reply = connection.call(&["GET", key]);
    if let Value::Bulk(text) = reply.value() {
        Some(String::from_utf8_lossy(text).into_owned())
    } else {
        None
    }
}

fn a_stale_write_is_refused(plain: &Options) {
    let server = Server::start(plain);
    let mut connection = Connection::to(&server);
    for (later, value, expected) in [
        (0, "first", (1, 0)),
        (0, "again", (1, 0)),
        (1, "second", (1, 1)),
        (0, "stale", (0, 1)),
    ] {
        let answered = answer(&write(&mut connection, later, &[value]));
        assert_eq!(answered, expected, "{value}");
    }
    assert_eq!(text(&mut connection, KEY).as_deref(), Some("second"));
    assert_eq!(
        text(&mut connection, HIGHEST),
        Some((TOKEN + 1).to_string())
    );
    // a plain SET does not compare tokens
    connection.order(&["SET", KEY, "stale"]);
    assert_eq!(text(&mut connection, KEY).as_deref(), Some("stale"));
}

fn a_stale_write_is_refused_after_the_value_has_expired(plain: &Options) {
    let server = Server::start(plain);
    let mut connection = Connection::to(&server);
    assert_eq!(answer(&write(&mut connection, 1, &["brief", "20"])), (1, 1));
    sleep(Duration::from_millis(40));
    assert_eq!(text(&mut connection, KEY), None);
    assert_eq!(answer(&write(&mut connection, 0, &["stale"])), (0, 1));
    assert_eq!(text(&mut connection, KEY), None);
}

fn a_stale_write_is_refused_before_the_next_holder_writes(plain: &Options) {
    let server = Server::start(plain);
    let mut connection = Connection::to(&server);
    assert_eq!(answer(&write(&mut connection, 0, &["first"])), (1, 0));
    assert_eq!(answer(&write(&mut connection, 1, &[])), (2, 1));
    assert_eq!(answer(&write(&mut connection, 0, &["stale"])), (0, 1));
    assert_eq!(text(&mut connection, KEY).as_deref(), Some("first"));
}

fn a_write_without_a_token_is_refused(plain: &Options) {
    let server = Server::start(plain);
    let mut connection = Connection::to(&server);
    for token in ["", "0", "-1", "nan", "token", "9007199254740992"] {
        let refused = connection.call(&["EVAL", SCRIPT, "2", KEY, HIGHEST, token, "value"]);
        let error = refused.value().as_error().unwrap();
        let expected = b"ERR the first argument must be a fencing token";
        assert!(error.starts_with(expected), "{}", error.escape_ascii());
        assert_eq!(text(&mut connection, KEY), None);
        assert_eq!(text(&mut connection, HIGHEST), None);
    }
}

fn nothing_is_written_if_tokens_can_not_be_compared(plain: &Options) {
    let server = Server::start(plain);
    let mut connection = Connection::to(&server);
    for spoil in [["SET", HIGHEST, "newest"], ["RPUSH", HIGHEST, "element"]] {
        connection.call(&["DEL", HIGHEST]);
        connection.call(&spoil);
        let refused = write(&mut connection, 0, &["value"]);
        let Value::Error(error) = refused.value() else {
            panic!("{:?}", refused.value())
        };
        assert!(error.starts_with(b"WRONGTYPE"), "{}", error.escape_ascii());
        assert_eq!(text(&mut connection, KEY), None);
    }
}
