//! Tests one connection: its handshake, how a client notices that it is dead, and how it connects again.

use core::assert_matches;
use core::time::Duration;

use bytes::BytesMut;
use quorlock_core::commands::Operation;
use quorlock_core::event::{AcquireFailure, Warning};
use quorlock_core::server::script;
use quorlock_core::session::{Received, Session};
use quorlock_core::{
    AcquireRequest, CommandError, Config, Credentials, Event, InspectFor, Instant, LockId,
    NodeConfig, Output, Problem, RestartCheck, Ttl, Wait,
};
use quorlock_resp::DecodeLimits;

use crate::support::wire::{HELLO, NO_TIME, RUN, Wire, bulk, commands, info};
use crate::support::{Said, TTL, World, at, config, failed, failure, millis, node};

const NOAUTH: &str = "-NOAUTH Authentication required.\r\n";
const UNKNOWN: &str = "-ERR unknown command 'HELLO'\r\n";

/// A connection on which `HELLO` has been sent.
fn greeting(config: Config) -> Wire {
    let mut wire = Wire::new(config);
    wire.connect();
    assert!(wire.sent().contains("HELLO"));
    wire
}

/// Replies to `INFO` and the test calls, of a server with this memory limit that evicts keys.
fn evicting(maxmemory: u8) -> String {
    // the new text is as long as the old one, because both are in a string with a length
    let keeps = "maxmemory:0\r\nmaxmemory_policy:noeviction\r\n";
    let evicts = format!("maxmemory:{maxmemory}\r\nmaxmemory_policy:volatile-lru");
    assert_eq!(keeps.len(), evicts.len());
    info(RUN).replace(keeps, &evicts)
}

#[test]
fn a_server_that_evicts_keys_is_used_only_where_that_is_accepted() {
    let evicts = Problem::Evicts("volatile-lru".into());
    for (answers, accept, expected) in [
        (info(RUN), false, None),
        (evicting(1), false, Some(evicts)),
        (evicting(1), true, None),
        // the policy goes into logs and terminals
        (
            evicting(1).replace("-lru", "\x1b[2J"),
            false,
            Some(Problem::Evicts("volatile\u{fffd}[2J".into())),
        ),
        // without a memory limit the server evicts no keys
        (evicting(0), false, None),
        // a server that does not report its limit may have one
        (
            evicting(0).replace("maxmemory:", "something:"),
            false,
            Some(Problem::Evicts("volatile-lru".into())),
        ),
    ] {
        let mut config = config(1);
        config.nodes[0].accept_eviction = accept;
        let mut wire = greeting(config);
        wire.receive(HELLO);
        wire.receive(&answers);
        assert_eq!(wire.client.problem(wire.now, node(0)), expected, "{accept}");
    }
}

/// Lets time pass until `end`, and answers `INFO memory` with this policy. Returns the seconds at which the client has asked for it.
fn serve_policy(wire: &mut Wire, end: u64, policy: &str) -> Vec<u64> {
    let memory = format!("maxmemory:1\r\nmaxmemory_policy:{policy}\r\n");
    let mut asked = Vec::new();
    for second in wire.now.duration_since(at(0)).as_secs() + 1..=end {
        wire.to(at(second * 1_000));
        for command in commands(wire.sent().as_bytes()) {
            if command == ["INFO", "memory"] {
                asked.push(second);
                wire.receive(&bulk(&memory));
            } else {
                wire.receive(NO_TIME);
            }
        }
    }
    asked
}

#[test]
fn a_server_loses_its_vote_while_an_operator_has_turned_on_eviction() {
    let mut wire = Wire::ready(config(1));
    assert_eq!(serve_policy(&mut wire, 60, "noeviction"), [60]);
    assert_eq!(wire.client.problem(wire.now, node(0)), None);

    assert_eq!(serve_policy(&mut wire, 130, "volatile-lru"), [120]);
    let evicts = Problem::Evicts("volatile-lru".into());
    assert_eq!(wire.client.problem(wire.now, node(0)), Some(evicts));
    assert_eq!(wire.asked(), None);
    wire.events();
    wire.acquire();
    assert_eq!(wire.sent(), "");
    assert_matches!(wire.events()[..], [Event::AcquireFailed(_)]);

    assert_eq!(serve_policy(&mut wire, 135, "noeviction"), [135]);
    assert_eq!(wire.asked(), Some(Output::Disconnect(wire.conn)));
    wire.connect();
    wire.sent();
    wire.answer_handshake(&info(RUN));
    wire.receive(":0\r\n"); // the connection before this one is closed
    assert_eq!(wire.client.problem(wire.now, node(0)), None);
}

/// Each refusal would add an entry to the server's log of denied commands.
#[test]
fn the_policy_is_not_read_again_if_it_is_forbidden_or_does_not_matter() {
    let answers = info(RUN);
    let rest = &answers[answers.find(":0\r\n-").unwrap()..];
    for (error, accept, is_asked) in [
        ("-NOPERM not allowed\r\n", false, false),
        ("-upstream failure\r\n", true, false),
        ("-upstream failure\r\n", false, true),
    ] {
        let mut config = config(1);
        config.nodes[0].accept_eviction = accept;
        let mut wire = Wire::ready_with(config, &[error, error, rest].concat());
        let asked = serve_policy(&mut wire, 100, "noeviction");
        assert_eq!(!asked.is_empty(), is_asked, "{error} {accept}");
    }
}

/// A proxy may fail a single command. The server behind it may evict keys.
#[test]
fn a_passing_error_does_not_skip_the_check_for_eviction() {
    const FAILURE: &str = "-upstream failure\r\n";
    let answers = info(RUN);
    let (memory, rest) = (
        answers.rfind('=').unwrap(),
        answers.find(":0\r\n-").unwrap(),
    );
    for (to_memory, accept, is_used) in [
        (FAILURE, false, false),
        (FAILURE, true, true),
        ("-NOPERM not allowed\r\n", false, true),
    ] {
        let mut config = config(1);
        config.nodes[0].accept_eviction = accept;
        let mut wire = greeting(config);
        wire.receive(HELLO);
        wire.receive(&[&answers[..memory], to_memory, &answers[rest..]].concat());
        let problem = wire.client.problem(wire.now, node(0));
        assert_eq!(problem.is_none(), is_used, "{to_memory} {accept}");
        if let Some(problem) = problem {
            assert!(!problem.is_permanent());
            assert!(problem.to_string().contains("INFO memory"), "{problem}");
            assert_eq!(wire.asked(), Some(Output::Disconnect(wire.conn)));
        }
    }
}

/// A proxy may answer `HELLO` itself, and all other commands with an error of its own while its server is down.
#[test]
fn an_outage_behind_a_proxy_is_no_missing_permission_for_info() {
    const FAILURE: &str = "-upstream failure\r\n";
    const DENIED: &str = "-NOPERM not allowed\r\n";
    for (to_info, to_others, is_outage) in [
        (FAILURE, FAILURE, true),
        (FAILURE, ":0\r\n", false),
        (FAILURE, "-ERR syntax error\r\n", false),
        (DENIED, DENIED, false),
    ] {
        let mut wire = greeting(Config {
            restart_check: RestartCheck::Uptime,
            ..config(1)
        });
        wire.acquire();
        wire.receive(HELLO);
        for command in commands(wire.sent().as_bytes()) {
            wire.receive(if command[0] == "INFO" {
                to_info
            } else {
                to_others
            });
        }
        let has_failed = wire
            .events()
            .iter()
            .any(|it| matches!(it, Event::AcquireFailed(_)));
        assert_eq!(has_failed, !is_outage, "{to_info}{to_others}");
        // without an outage the connection stays, because holders can renew their leases on it
        assert_eq!(
            wire.asked(),
            is_outage.then_some(Output::Disconnect(wire.conn))
        );
    }
}

#[test]
fn another_kind_of_server_is_named() {
    for (answer, words) in [
        (
            "HTTP/1.1 400 Bad Request\r\nServer: nginx\r\n",
            "an HTTP server answers",
        ),
        ("<!DOCTYPE HTML>\n<html>", "an HTTP server answers"),
        ("SSH-2.0-OpenSSH_9.6\r\n", "an SSH server answers"),
        ("\x15\x03\x01\x00\x02\x02\x46", "the server wants TLS"),
        (
            "220 mail.example ESMTP \x1b[2J\r\n",
            r#"says "220 mail.example ESMTP \u{1b}[2J""#,
        ),
        ("ERROR\r\n", r#"says "ERROR""#),
        (
            "%1\r\n$4\r\nmode\r\n$8\r\nsentinel\r\n",
            "redis+sentinel://HOST:PORT/NAME",
        ),
    ] {
        let mut wire = greeting(config(1));
        wire.receive(answer);
        let problem = wire.client.problem(wire.now, node(0)).unwrap().to_string();
        assert!(problem.contains(words), "{problem}");
    }
    // a server that has answered `HELLO` is no other kind of server
    let mut wire = greeting(config(1));
    wire.receive(HELLO);
    wire.receive("HTTP/1.1 400 Bad Request\r\n");
    let problem = wire.client.problem(wire.now, node(0)).unwrap().to_string();
    assert!(!problem.contains("an HTTP server answers"), "{problem}");
}

#[test]
fn a_server_that_hangs_up_or_is_silent_is_explained() {
    let mut wire = greeting(config(1));
    wire.break_off("it closed the connection");
    let problem = wire.client.problem(wire.now, node(0)).unwrap().to_string();
    assert!(
        problem.contains("without an answer (it closed the connection)"),
        "{problem}"
    );
    assert!(problem.contains("write rediss://"), "{problem}");

    let mut with_tls = config(1);
    with_tls.nodes[0].tls = true;
    let mut encrypted = greeting(with_tls);
    encrypted.break_off("it closed the connection");
    let problem = encrypted
        .client
        .problem(encrypted.now, node(0))
        .unwrap()
        .to_string();
    assert!(!problem.contains("rediss://"), "{problem}");

    let mut silent = greeting(config(1));
    silent.to(Instant::ORIGIN + Duration::from_mins(1));
    let problem = silent
        .client
        .problem(silent.now, node(0))
        .unwrap()
        .to_string();
    assert!(problem.contains("did not answer in time"), "{problem}");
}

#[test]
fn the_reason_for_a_timeout_counts_only_for_its_attempt() {
    let mut wire = Wire::new(config(1));
    let time_out = |wire: &mut Wire| {
        wire.to(wire.now + Duration::from_mins(1));
        assert_eq!(wire.asked(), Some(Output::Disconnect(wire.conn)));
        wire.client.problem(wire.now, node(0)).unwrap().to_string()
    };
    wire.asked_to_connect();
    let first = wire.conn;
    wire.client.set_timeout_reason(first, "first step");
    wire.client.set_timeout_reason(first, "second step");
    assert_eq!(time_out(&mut wire), "not connected: second step");

    wire.to(wire.now + Duration::from_mins(1));
    wire.asked_to_connect();
    wire.client.set_timeout_reason(first, "too late");
    let problem = time_out(&mut wire);
    assert_eq!(problem, "not connected: it took too long to connect");
}

/// Distant sentinels need that long in each attempt.
#[test]
fn a_slow_connect_does_not_shorten_the_time_for_the_handshake() {
    let mut wire = Wire::new(config(1));
    wire.asked_to_connect();
    wire.to(at(4_000));
    wire.client.handle_connected(wire.now, wire.conn);
    wire.sent();
    wire.to(at(8_999));
    assert_eq!(wire.asked(), None);
    wire.to(at(9_000));
    assert_eq!(wire.asked(), Some(Output::Disconnect(wire.conn)));
}

#[test]
fn a_node_that_has_moved_is_not_said_to_have_hung_up() {
    let mut wire = Wire::new(config(1));
    wire.connect();
    wire.client.handle_moved(wire.now, wire.conn, "a failover");
    let problem = wire.client.problem(wire.now, node(0)).unwrap();
    assert_eq!(problem.to_string(), "not connected: a failover");
    wire.to(at(100));
    wire.asked_to_connect();
}

#[test]
fn a_connection_is_replaced_if_its_name_has_moved() {
    let mut wire = Wire::ready(config(1));
    let old = wire.conn;
    wire.client.handle_name_moved(wire.now, old, "a new record");
    assert_eq!(wire.asked(), Some(Output::Disconnect(old)));
    // a single try waits for a node that is connecting
    let problem = wire.client.problem(wire.now, node(0));
    assert_eq!(problem, Some(Problem::Connecting));
    wire.connect();
    wire.client.handle_name_moved(wire.now, old, "too late");
    assert_eq!(wire.asked(), None);
}

/// A proxy hangs up while its server restarts, and a server pauses writes during a failover.
#[test]
fn a_server_that_has_answered_before_is_not_suspected_of_tls() {
    let reconnected = || {
        let mut wire = Wire::ready(config(1));
        wire.break_off("it closed the connection");
        wire.to(at(1_000));
        wire.connect();
        wire
    };
    let problem = |wire: &Wire| wire.client.problem(wire.now, node(0)).unwrap().to_string();

    let mut proxy = reconnected();
    proxy.break_off("it was reset");
    assert_eq!(problem(&proxy), "not connected: it was reset");

    let mut frozen = reconnected();
    frozen.to(at(60_000));
    assert_eq!(problem(&frozen), "not connected: it did not answer in time");

    let mut paused = greeting(config(1));
    paused.receive(HELLO);
    paused.to(at(60_000));
    let problem = problem(&paused);
    assert!(problem.contains("writes may be paused"), "{problem}");
}

#[test]
fn a_missing_password_is_reported() {
    // `NOAUTH` answers `HELLO`, or the next command if the server lacks `HELLO`
    for before in ["", UNKNOWN] {
        let mut wire = greeting(config(1));
        wire.receive(before);
        wire.receive(NOAUTH);
        let problem = wire.client.problem(wire.now, node(0)).unwrap();
        assert!(problem.is_permanent(), "{problem}");
        assert!(problem.to_string().starts_with("NOAUTH"), "{problem}");
    }
}

#[test]
fn another_error_to_hello_is_final() {
    let mut config = config(1);
    config.nodes[0].credentials = Some(Credentials {
        username: None,
        password: "secret".into(),
    });
    let mut wire = greeting(config);
    wire.receive("-WRONGPASS invalid username-password pair\r\n");
    assert_eq!(wire.sent(), "", "no AUTH behind it");
    assert!(
        wire.client
            .problem(wire.now, node(0))
            .unwrap()
            .is_permanent()
    );
}

/// Otherwise each later reply would be taken for that of the next command.
#[test]
fn an_error_about_the_proxy_protocol_is_no_answer_to_hello() {
    let mut wire = greeting(config(1));
    wire.receive("-ERR unknown command 'PROXY', with args beginning with: 'TCP4' '10.0.0.1'\r\n");
    let problem = wire.client.problem(wire.now, node(0)).unwrap().to_string();
    assert!(problem.contains("'PROXY'"), "{problem}");
}

#[test]
fn every_way_to_say_that_hello_is_not_known() {
    for text in [
        "-ERR unknown command `HELLO`, with args beginning with: `3`\r\n",
        "-ERR Unknown command HELLO\r\n",
        "-NOPROTO unsupported protocol version\r\n",
        "-NOPERM this user has no permissions to run the 'hello' command\r\n",
    ] {
        let mut wire = greeting(config(1));
        wire.receive(text);
        assert!(wire.sent().contains("INFO"), "{text}");
    }
}

/// The first words of the commands that the session sends now.
fn sent(session: &mut Session<u8>, now: Instant) -> Vec<String> {
    let mut out = BytesMut::new();
    let Ok(()) = session.write(now, |bytes| {
        out.extend_from_slice(bytes);
        Ok::<_, !>(bytes.len())
    });
    let commands = commands(&out).into_iter();
    commands.map(|mut words| words.remove(0)).collect()
}

fn receive(session: &mut Session<u8>, now: Instant, bytes: &str) -> Vec<u8> {
    let mut answered = Vec::new();
    let read = session.receive(now, bytes.as_bytes(), |received| {
        if let Received::Reply(ticket, ..) = received {
            answered.push(ticket);
        }
    });
    read.unwrap();
    answered
}

/// A session that is ready at 10 ms, without open commands.
fn ready() -> Session<u8> {
    let now = at(10);
    let mut session = Session::new(NodeConfig::new("a"), DecodeLimits::DEFAULT);
    assert!(!session.is_ready());
    session.open(now);
    assert!(!session.is_ready(), "the handshake is not over");
    assert!(session.is_unwritten());
    sent(&mut session, now);
    receive(&mut session, now, HELLO);
    sent(&mut session, now);
    receive(&mut session, now, &info(RUN));
    session
}

#[test]
fn a_session_reports_the_end_of_a_channel_unless_it_has_asked_for_it() {
    let mut session = ready();
    session.send_unsubscribe(at(20), b"*2\r\n$12\r\nSUNSUBSCRIBE\r\n$1\r\na\r\n");
    let end = |channel| format!(">3\r\n$12\r\nsunsubscribe\r\n$1\r\n{channel}\r\n:0\r\n");
    let input = end('b') + &end('a') + HELLO + &end('a');
    let mut ended = Vec::new();
    let read = session.receive(at(20), input.as_bytes(), |received| {
        if let Received::ChannelEnded(channel) = received {
            ended.push(channel.to_vec());
        }
    });
    read.unwrap();
    assert_eq!(ended, [b"b", b"a"]);
}

#[test]
fn a_session_is_ready_after_its_handshake_and_until_it_is_closed() {
    let mut session = ready();
    assert!(session.is_ready());
    assert_eq!((session.in_flight(), session.answered()), (0, at(10)));
    session.send(at(20), 7, b"*1\r\n$4\r\nTIME\r\n");
    assert_eq!(session.close().collect::<Vec<_>>(), [7]);
    assert!(!session.is_ready());
}

#[test]
fn a_command_that_is_not_written_yet_cannot_be_overdue() {
    let mut session = ready();
    session.send(at(20), 7, b"*1\r\n$4\r\nTIME\r\n");
    assert!(session.is_unwritten());
    assert_eq!(sent(&mut session, at(90)), ["TIME"]);
    assert!(!session.is_unwritten());
    assert_eq!(session.waiting_since(), Some(at(90)), "since the write");
    receive(&mut session, at(100), "+PONG\r\n");
    assert_eq!(session.waiting_since(), None);
}

/// A client that is connected to an old server, and has read its clock.
fn with_clock(config: Config) -> Wire {
    let times = "uptime_in_seconds:9999\r\nserver_time_usec:1700000000000000";
    Wire::ready_with(config, &info(&format!("{RUN}\r\n{times}")))
}

/// The allowance for clock drift grows with the time between two readings. In half an hour it would be longer than a lease.
#[test]
fn a_clock_that_jumps_while_the_client_is_idle_costs_the_vote() {
    let mut config: Config = config(1);
    config.restart_check = RestartCheck::Uptime;
    config.max_ttl = Ttl::from_millis(1_000);
    // so that the client sends nothing but `TIME`
    config.nodes[0].accept_eviction = true;
    let mut wire = with_clock(config);
    for quarter in 1..=120 {
        wire.to(at(quarter * 15_000));
        assert!(wire.sent().contains("TIME"));
        let jump = if quarter == 120 { 2 } else { 0 };
        let seconds = 1_700_000_000 + quarter * 15 + jump;
        wire.receive(&format!("*2\r\n$10\r\n{seconds}\r\n$1\r\n0\r\n"));
        let problem = wire.client.problem(wire.now, node(0));
        assert_eq!(problem.is_some(), jump > 0, "{problem:?}");
    }
}

/// The answer to an inspection has no time. So it must not replace the heartbeat, even if one is always pending.
#[test]
fn a_client_that_only_inspects_still_reads_the_clock() {
    for step in [500, 10_000] {
        let mut wire = with_clock(config(1));
        let mut readings = Vec::new();
        for now in (500..50_000).step_by(500) {
            wire.to(at(now));
            for command in commands(wire.sent().as_bytes()) {
                if command[0] == "TIME" {
                    readings.push(now);
                    let seconds = 1_700_000_000 + now / 1_000;
                    wire.receive(&format!("*2\r\n$10\r\n{seconds}\r\n$1\r\n0\r\n"));
                } else {
                    wire.receive("*2\r\n_\r\n:-2\r\n");
                }
            }
            if now % step == 0 {
                let inspect = wire.client.inspect(wire.now, "key", InspectFor::Holder, 0);
                inspect.unwrap();
            }
        }
        assert_eq!(readings, [15_000, 30_000, 45_000]);
    }
}

/// Each answer takes 2 s, so the node stays stalled. But it answers, so the client keeps the connection.
#[test]
fn a_stalled_client_that_only_inspects_still_reads_the_clock() {
    let mut wire = with_clock(config(1));
    let reads_clock = (500..16_000).step_by(500).any(|now| {
        wire.to(at(now));
        if now > 2_000 {
            wire.receive("*2\r\n_\r\n:-2\r\n");
        }
        let inspect = wire.client.inspect(wire.now, "key", InspectFor::Holder, 0);
        inspect.unwrap();
        commands(wire.sent().as_bytes())
            .iter()
            .any(|it| it[0] == "TIME")
    });
    assert!(reads_clock);
    assert_eq!(
        wire.client.problem(wire.now, node(0)),
        Some(Problem::Silent)
    );
}

#[test]
fn a_heartbeat_does_not_delay_the_stall_of_a_pending_command() {
    let mut wire = with_clock(config(1));
    wire.to(at(14_100));
    let inspect = wire.client.inspect(wire.now, "key", InspectFor::Holder, 0);
    inspect.unwrap();
    wire.sent();
    wire.to(at(15_000));
    assert!(wire.sent().contains("TIME"));
    wire.to(at(15_100));
    assert_eq!(
        wire.client.problem(wire.now, node(0)),
        Some(Problem::Silent)
    );
}

/// Redis 6.0, for example. Without a reading from the handshake, the client would miss a jump before its first command.
#[test]
fn the_handshake_reads_the_clock_of_a_server_whose_info_has_no_time() {
    let mut config: Config = config(1);
    config.restart_check = RestartCheck::Uptime;
    config.max_ttl = Ttl::from_millis(1_000);
    let mut wire = greeting(config);
    let time = |seconds| format!("*2\r\n$10\r\n{seconds}\r\n$1\r\n0\r\n");
    let answers = info(&format!("{RUN}\r\nuptime_in_seconds:9999"));
    wire.answer_handshake(&answers.replace(NO_TIME, &time(1_700_000_000)));
    assert_eq!(wire.client.problem(wire.now, node(0)), None);
    wire.to(at(15_000));
    assert!(wire.sent().contains("TIME"));
    wire.receive(&time(1_700_000_017));
    let problem = wire.client.problem(wire.now, node(0));
    assert_matches!(problem, Some(Problem::Quarantined(_)));
}

/// A server that runs a long script refuses everything but the login.
#[test]
fn a_server_that_is_busy_during_the_handshake_is_tried_again() {
    let mut config: Config = config(1);
    config.restart_check = RestartCheck::Uptime;
    let mut wire = Wire::new(config);
    wire.connect();
    wire.sent();
    wire.receive(HELLO);
    wire.sent();
    wire.receive("-BUSY Redis is busy running a script.\r\n");
    assert_eq!(wire.asked(), Some(Output::Disconnect(wire.conn)));
    let problem = wire.client.problem(wire.now, node(0)).unwrap();
    assert!(!problem.is_permanent(), "{problem}");
    wire.to(at(500));
    wire.asked_to_connect();
}

#[test]
fn connections_are_tried_again_with_growing_pauses() {
    let mut wire = Wire::new(config(1));
    let mut pauses = Vec::new();
    for _ in 0..12 {
        wire.asked_to_connect();
        wire.break_off("refused");
        wire.events();
        let next = wire.client.poll_timeout().unwrap();
        pauses.push(next.duration_since(wire.now));
        wire.to(next);
    }
    assert!(
        pauses[0] >= millis(25) && pauses[0] <= millis(50),
        "{pauses:?}"
    );
    assert!(
        pauses[11] >= millis(250) && pauses[11] <= millis(500),
        "{pauses:?}"
    );
}

#[test]
fn a_half_open_connection_is_closed_in_time() {
    let mut wire = Wire::new(config(1));
    wire.connect();
    wire.events();
    assert_eq!(wire.client.poll_timeout(), Some(at(5_000)));
    wire.to(at(5_000));
    assert_eq!(wire.asked(), Some(Output::Disconnect(wire.conn)));
}

#[test]
fn timers_of_zero_are_no_busy_loop() {
    let mut config = config(1);
    config.timing.ping_after = Duration::ZERO;
    config.timing.stall_after = Duration::ZERO;
    let mut wire = with_clock(config);
    for _ in 0..10 {
        let next = wire.client.poll_timeout().unwrap();
        assert!(next > wire.now);
        wire.to(next);
        wire.sent();
        wire.events();
    }
}

#[test]
fn an_idle_server_is_asked_for_its_time_and_a_silent_one_is_disconnected() {
    let mut wire = Wire::ready(config(1));
    wire.to(at(1_000));
    wire.to(at(15_000));
    assert!(wire.sent().contains("TIME"));
    wire.receive("*2\r\n$10\r\n1700000000\r\n$1\r\n0\r\n");
    wire.to(at(30_000));
    assert!(wire.sent().contains("TIME"));
    wire.to(at(31_000));
    assert_eq!(
        wire.client.problem(wire.now, node(0)),
        Some(Problem::Silent)
    );
    for second in 31..35 {
        wire.to(at(second * 1_000));
        assert_eq!(wire.asked(), Some(Output::Probe(wire.conn)));
        assert_eq!(wire.asked(), None);
    }
    wire.to(at(34_999));
    assert_eq!(wire.asked(), None);
    wire.to(at(35_000));
    assert_eq!(wire.asked(), Some(Output::Disconnect(wire.conn)));
}

/// The server answers the probe at 1,200 ms. The silent connection then has 100 ms to answer too.
#[test]
fn a_connection_is_replaced_where_only_it_is_silent() {
    for (answers, cut) in [(false, true), (true, false)] {
        let mut wire = Wire::ready(config(1));
        wire.acquire();
        wire.sent();
        wire.to(at(1_000));
        wire.to(wire.client.poll_timeout().unwrap());
        assert_eq!(wire.asked(), Some(Output::Probe(wire.conn)));
        wire.now = at(1_200);
        wire.client.handle_probed(wire.now, wire.conn);
        wire.to(at(1_299));
        assert_eq!(wire.asked(), None);
        if answers {
            // a server that was paused answers on both connections
            wire.receive("*3\r\n:1\r\n:0\r\n:17\r\n");
        }
        wire.events();
        wire.to(at(1_300));
        let action = wire.asked();
        assert_eq!(
            action == Some(Output::Disconnect(wire.conn)),
            cut,
            "{action:?}"
        );
    }
}

/// The server was paused, and has answered on both connections. Later it is paused again.
#[test]
fn the_answer_to_an_old_probe_does_not_end_a_connection() {
    let mut wire = Wire::ready(config(1));
    for start in [0, 2_000] {
        wire.to(at(start));
        let inspect = wire.client.inspect(wire.now, "key", InspectFor::Holder, 0);
        inspect.unwrap();
        wire.sent();
        wire.to(at(start + 1_000));
        assert_eq!(wire.asked(), Some(Output::Probe(wire.conn)), "{start}");
        wire.now = at(start + 1_200);
        wire.client.handle_probed(wire.now, wire.conn);
        wire.receive("*2\r\n_\r\n:-2\r\n");
    }
}

/// A proxy has accepted the new connection, but does not serve it. The leases on the node can't wait for the connect timeout.
#[test]
fn a_silent_handshake_with_a_known_node_is_probed() {
    for (is_probed, answers, ends) in [
        (true, false, 2_300),
        (true, true, 6_000),
        (false, false, 6_000),
    ] {
        let mut wire = Wire::ready(config(1));
        wire.break_off("reset");
        wire.to(at(1_000));
        wire.connect();
        wire.sent();
        wire.to(at(2_000));
        assert_eq!(wire.asked(), Some(Output::Probe(wire.conn)));
        wire.now = at(2_200);
        if is_probed {
            wire.client.handle_probed(wire.now, wire.conn);
        }
        if answers {
            wire.receive(HELLO);
        }
        let ended = (23..=60).map(|it| it * 100).find(|time| {
            wire.to(at(*time));
            wire.asked() == Some(Output::Disconnect(wire.conn))
        });
        assert_eq!(ended, Some(ends));
        // the next handshake is probed too
        wire.to(at(7_000));
        wire.connect();
        wire.to(at(8_000));
        assert_eq!(wire.asked(), Some(Output::Probe(wire.conn)));
    }
}

/// A proxy may send two connections to a dead server. But the server may also be slow only in handshakes.
#[test]
fn a_probe_ends_two_handshakes_in_a_row_unless_the_last_one_was_slow() {
    for (first_took, probes) in [(0, 2), (1_500, 1)] {
        let mut wire = greeting(config(1));
        wire.now = at(first_took);
        wire.answer_handshake(&info(RUN));
        wire.break_off("reset");
        for start in (1..=probes).map(|it| it * 3_000) {
            wire.to(at(start));
            wire.connect();
            wire.sent();
            wire.to(at(start + 1_000));
            assert_eq!(wire.asked(), Some(Output::Probe(wire.conn)));
            wire.client.handle_probed(wire.now, wire.conn);
            wire.to(at(start + 1_200));
            assert_eq!(wire.asked(), Some(Output::Disconnect(wire.conn)));
        }
        wire.to(at(9_000));
        wire.connect();
        wire.to(at(10_000));
        assert_eq!(wire.asked(), None, "{first_took}");
    }
}

/// The server answers, but each command waits behind many others.
#[test]
fn a_slow_server_is_neither_probed_nor_disconnected() {
    let mut wire = Wire::ready(config(1));
    for number in 0..20 {
        let request = AcquireRequest::new(format!("key-{number}"), Ttl::from_millis(60_000));
        wire.client.acquire(wire.now, request).unwrap();
    }
    wire.sent();
    for time in 1..20 {
        wire.to(at(time * 900));
        wire.receive("*3\r\n:1\r\n:0\r\n:17\r\n");
        assert_eq!(wire.asked(), None, "after {time} answers");
    }
}

#[test]
fn a_stalled_node_gets_no_acquires_until_it_answers() {
    let mut wire = Wire::ready(config(1));
    wire.acquire();
    assert!(wire.sent().contains("EVALSHA"));
    wire.to(at(500));
    wire.to(at(1_000));
    wire.to(at(1_200));
    assert_eq!(
        wire.client.problem(wire.now, node(0)),
        Some(Problem::Silent)
    );
    assert!(!wire.sent().contains(script::ACQUIRE.sha));
    wire.receive("*3\r\n:0\r\n:50\r\n:17\r\n:0\r\n");
    assert_eq!(wire.client.problem(wire.now, node(0)), None);
    let next = wire.client.poll_timeout().unwrap();
    wire.to(next.max(wire.now));
    wire.to(at(1_900));
    assert!(wire.sent().contains(script::ACQUIRE.sha));
}

#[test]
fn a_command_after_a_long_silence_has_the_usual_timeout() {
    let mut wire = Wire::ready(config(1));
    wire.to(at(1_000));
    wire.now = at(5_000);
    wire.acquire();
    wire.sent();
    // the client is called only when it asks for it
    for _ in 0..1_000 {
        let next = wire.client.poll_timeout().unwrap().max(wire.now);
        if next > at(6_000) {
            break;
        }
        wire.to(next);
        wire.sent();
        wire.events();
    }
    assert_eq!(
        wire.client.problem(wire.now, node(0)),
        Some(Problem::Silent)
    );
}

/// Commands that are still open must not be overdue.
#[test]
fn a_stalled_node_has_recovered_when_its_oldest_answer_is_not_overdue() {
    for (answered, problem) in [(1_399, None), (1_400, Some(Problem::Silent))] {
        let mut wire = Wire::ready(config(1));
        wire.acquire();
        wire.sent();
        wire.to(at(400));
        let ttl = Ttl::from_millis(1_000);
        let other = AcquireRequest::new("other", ttl);
        wire.client.acquire(wire.now, other).unwrap();
        wire.sent();
        wire.to(at(1_000));
        assert_eq!(
            wire.client.problem(wire.now, node(0)),
            Some(Problem::Silent)
        );
        wire.now = at(answered);
        wire.receive("*3\r\n:0\r\n:50\r\n:17\r\n");
        assert_eq!(
            wire.client.problem(wire.now, node(0)),
            problem,
            "{answered}"
        );
    }
}

/// The process was paused for some seconds. It has written nothing, so it waits for no reply.
#[test]
fn a_command_that_is_not_written_is_not_overdue() {
    let mut wire = Wire::ready(config(1));
    wire.acquire();
    wire.to(at(6_001));
    assert_eq!(wire.client.problem(wire.now, node(0)), None);
    assert_ne!(wire.sent(), "");
    wire.to(at(6_900));
    assert_eq!(wire.client.problem(wire.now, node(0)), None);
    wire.to(at(7_500));
    assert_eq!(
        wire.client.problem(wire.now, node(0)),
        Some(Problem::Silent),
        "the timeout starts with the write"
    );
}

#[test]
fn a_server_that_fails_after_the_handshake_is_tried_less_and_less_often() {
    let mut wire = Wire::new(config(1));
    let mut connections = 0;
    while wire.now < at(60_000) {
        connections += 1;
        wire.connect();
        wire.sent();
        // without a valid run id, the handshake needs no `CLIENT KILL`
        wire.answer_handshake(&info("x"));
        assert_eq!(wire.client.problem(wire.now, node(0)), None);
        wire.receive("+nonsense\r\n");
        assert_eq!(wire.asked(), Some(Output::Disconnect(wire.conn)));
        wire.events();
        wire.to(wire.client.poll_timeout().unwrap());
    }
    assert!(connections < 200, "{connections} connections in a minute");
}

#[test]
fn a_node_where_kill_is_forbidden_is_used_with_caution() {
    let answers = info(RUN);
    let forbidden = answers.replace(":0\r\n-", "-NOPERM kill\r\n-");
    // a wrong configuration matters more than a missing permission
    let in_cluster = forbidden.replace("redis_version:7.0.15", "redis_mode:cluster\r\n");
    for (answers, caution) in [
        (answers, None),
        (forbidden, Some(Warning::CannotKill)),
        (in_cluster, Some(Warning::InCluster)),
    ] {
        let mut wire = Wire::new(config(1));
        wire.connect();
        wire.sent();
        wire.answer_handshake(&answers);
        assert_eq!(wire.client.problem(wire.now, node(0)), None);
        assert_eq!(wire.client.warning(node(0)), caution);
    }
}

/// A server tells the permissions of a user only during the handshake, and keeps the connection if they change.
#[test]
fn a_permission_that_was_missing_is_noticed_while_the_server_is_up() {
    let answers = info(RUN);
    let forbidden = answers.replace("-NOSCRIPT", "-NOPERM no scripts,");
    let mut wire = Wire::new(config(1));
    for (answers, votes) in [(&forbidden, false), (&forbidden, false), (&answers, true)] {
        wire.connect();
        wire.sent();
        wire.answer_handshake(answers);
        if wire.sent().contains("KILL") {
            wire.receive(":0\r\n"); // the connection before this one is closed
        }
        assert_eq!(wire.client.problem(wire.now, node(0)).is_none(), votes);
        let (ready, conn) = (wire.now, wire.conn);
        wire.to(ready + millis(1_000));
        wire.to(ready + millis(14_999));
        assert_eq!(wire.asked(), None);
        wire.to(ready + millis(15_000));
        let replaced = (!votes).then_some(Output::Disconnect(conn));
        assert_eq!(wire.asked(), replaced);
    }
}

#[test]
fn a_missing_reply_is_noticed_whenever_the_command_was_sent() {
    let mut wire = Wire::ready(config(1));
    wire.to(at(400));
    wire.acquire();
    wire.sent();
    wire.to(at(1_399));
    assert_eq!(wire.client.problem(wire.now, node(0)), None);
    wire.to(at(1_400));
    assert_eq!(
        wire.client.problem(wire.now, node(0)),
        Some(Problem::Silent)
    );
}

/// If a server closes each connection after the handshake, the pauses grow.
#[test]
fn only_a_lasting_connection_resets_the_pauses() {
    let longest = config(1).timing.reconnect.longest;
    for (lasted, forgiven) in [
        (millis(0), false),
        (longest.saturating_sub(millis(1)), false),
        (longest, true),
    ] {
        let mut wire = Wire::new(config(1));
        for _ in 0..12 {
            wire.asked_to_connect();
            wire.break_off("refused");
            wire.events();
            let next = wire.client.poll_timeout().unwrap();
            wire.to(next);
        }
        shake_hands(&mut wire);
        wire.to(wire.now + lasted);
        assert_eq!(wire.client.problem(wire.now, node(0)), None);
        wire.break_off("reset");
        wire.events();
        let pause = wire.client.poll_timeout().unwrap().duration_since(wire.now);
        assert_eq!(pause <= millis(50), forgiven, "{pause:?} after {lasted:?}");
        // the pauses grow again after further failures
        for _ in 0..6 {
            wire.to(wire.client.poll_timeout().unwrap());
            wire.asked_to_connect();
            wire.break_off("refused");
            wire.events();
        }
        assert!(wire.client.poll_timeout().unwrap() > wire.now + millis(50));
    }
}

#[test]
fn close_ends_open_connections_and_opens_none() {
    for connected in [true, false] {
        let mut wire = Wire::ready(config(1));
        if !connected {
            wire.break_off("reset");
        }
        wire.client.close(wire.now, at(1_000));
        let expected = connected.then_some(Output::Disconnect(wire.conn));
        assert_eq!(wire.asked(), expected);
        assert_eq!(wire.asked(), None);
        wire.events();
        assert_eq!(
            wire.client.poll_timeout(),
            None,
            "the client connects again"
        );
    }
}

/// The node has not set the key, and would refuse the connection that a release needs.
#[test]
fn a_lock_that_an_unavailable_node_has_refused_does_not_delay_closing() {
    // the first client asks by script, and the second by `SET`
    let clients = [Wire::ready, Wire::plain];
    let errors = ["LOADING", "MASTERDOWN", "READONLY"];
    for (client, error) in clients
        .iter()
        .flat_map(|it| errors.map(|error| (it, error)))
    {
        let mut wire = client(config(1));
        wire.client
            .acquire(wire.now, World::request(Wait::Try))
            .unwrap();
        if wire.sent().contains("TIME") {
            wire.receive("*2\r\n$10\r\n1700000000\r\n$1\r\n9\r\n");
        }
        wire.receive(&format!("-{error}\r\n"));
        wire.client.close(wire.now, at(2_000));
        let closed = wire.events().pop();
        assert_matches!(closed, Some(Event::Closed(it)) if it.unconfirmed.is_empty());
    }
}

/// The address may belong to another server now. Until it does, the pauses grow.
#[test]
fn a_node_that_became_a_replica_is_connected_anew() {
    let mut wire = Wire::ready(config(1));
    let mut pauses = Vec::new();
    for _ in 0..4 {
        let request = World::request(Wait::Try);
        wire.client.acquire(wire.now, request).unwrap();
        wire.receive("-READONLY You can't write against a read only replica.\r\n");
        assert_eq!(wire.asked(), Some(Output::Disconnect(wire.conn)));
        let problem = wire.client.problem(wire.now, node(0)).unwrap();
        assert!(problem.to_string().starts_with("READONLY"), "{problem}");
        assert!(!problem.is_permanent());
        wire.events();
        let cut_at = wire.now;
        // releases have other timeouts
        while wire.client.poll_timeout() != Some(wire.now) {
            wire.to(wire.client.poll_timeout().unwrap());
        }
        pauses.push(wire.now.duration_since(cut_at));
        wire.connect();
        wire.receive(HELLO);
        wire.receive(&info("b"));
        assert_eq!(wire.client.problem(wire.now, node(0)), None);
        wire.events();
        wire.sent();
    }
    assert!(pauses[3] > pauses[0] * 2, "{pauses:?}");
}

/// The name of the second node may lead to another server later.
#[test]
fn a_second_connection_to_the_same_server_is_replaced() {
    let mut wire = Wire::ready(config(2));
    let Some(Output::Connect(second)) = wire.asked() else {
        panic!("the client connects to both nodes")
    };
    wire.conn = second;
    wire.client.handle_connected(wire.now, second);
    wire.answer_handshake(&info(RUN));
    assert_eq!(wire.asked(), Some(Output::Disconnect(second)));
    wire.to(at(2_000));
    assert_matches!(wire.asked(), Some(Output::Connect(it)) if it.node() == node(1));
}

/// Such a node would refuse the release of each new lock as well, and the client would repeat each release every 100 ms.
#[test]
fn a_node_that_is_busy_or_loading_gets_no_commands_until_it_is_back() {
    for error in ["BUSY Redis is busy", "LOADING Redis is loading"] {
        let mut wire = Wire::ready(config(1));
        let request = World::request(Wait::Try);
        let lock = wire.client.acquire(wire.now, request).unwrap();
        wire.receive(GRANTED);
        wire.client.release(wire.now, lock).unwrap();
        wire.sent();
        wire.receive(&format!("-{error}\r\n"));
        assert_eq!(wire.asked(), Some(Output::Disconnect(wire.conn)), "{error}");

        // the node also refuses the next handshake
        wire.to(at(100));
        wire.connect();
        wire.receive(HELLO);
        wire.receive(&format!("-{error}\r\n"));
        assert_eq!(wire.asked(), Some(Output::Disconnect(wire.conn)));
        wire.events();
        let request = World::request(Wait::Try);
        wire.client.acquire(wire.now, request).unwrap();
        let failed = failure(wire.events().remove(0));
        assert_eq!(failed.reason, AcquireFailure::Unreachable);
        assert_eq!(failed.problems[0].1.to_string(), error);

        // it still has the key of the first lock, and only that one needs a release
        wire.to(at(500));
        wire.connect();
        wire.receive(HELLO);
        wire.receive(&info(RUN));
        assert!(wire.sent().ends_with("ID\r\n$2\r\n42\r\n"), "CLIENT KILL");
        wire.receive(":0\r\n");
        let sent = commands(wire.sent().as_bytes());
        let scripts: Vec<_> = sent.iter().map(|command| &command[1]).collect();
        assert_eq!(scripts, [script::RELEASE.sha]);
    }
}

const GRANTED: &str = "*3\r\n:1\r\n:0\r\n:0\r\n";

/// A connection on which `in_flight` commands may be open.
fn connected(in_flight: usize) -> Wire {
    let mut config: Config = config(1);
    config.limits.in_flight = in_flight;
    Wire::ready(config)
}

fn acquire(wire: &mut Wire, key: &str) -> LockId {
    let ttl = Ttl::new(millis(TTL)).unwrap();
    let request = AcquireRequest {
        wait: Wait::Try,
        ..AcquireRequest::new(key.to_owned(), ttl)
    };
    wire.client.acquire(wire.now, request).unwrap()
}

/// Starts inspections until the node is full. Returns how many the client has sent.
fn fill(wire: &mut Wire) -> usize {
    wire.events();
    let is_refused = |_: &usize| {
        wire.client
            .inspect(wire.now, "question", InspectFor::Holder, 0)
            .unwrap();
        let Some(Event::Inspected(found)) = wire.events().pop() else {
            return false;
        };
        let refusal = Err(CommandError::NotSent(Problem::Overloaded));
        assert_eq!(found.nodes, [(node(0), refusal)]);
        true
    };
    (0..10).find(is_refused).unwrap()
}

#[test]
fn half_of_the_limit_on_pending_commands_is_kept_for_held_locks() {
    for limit in [4, 6, 7] {
        let mut wire = connected(limit);
        acquire(&mut wire, "first");
        assert_eq!(1 + fill(&mut wire), limit / 2);
        // a reply makes room for another command
        wire.receive(GRANTED);
        assert_eq!(fill(&mut wire), 1, "{limit}: room");
    }
}

#[test]
fn renewals_are_sent_despite_the_limit_on_pending_commands() {
    let mut wire = connected(4);
    acquire(&mut wire, "first");
    wire.receive(GRANTED);
    fill(&mut wire);
    wire.sent();
    wire.to(wire.now + millis(TTL / 3 + 1));
    assert!(wire.sent().contains("first"), "the renewal was sent");
}

/// The node answers the first try late, and never answers the second one.
#[test]
fn a_single_try_takes_no_longer_than_one_round_including_its_time_in_line() {
    let mut wire = connected(4);
    let began = wire.now;
    for key in ["first", "second", "third"] {
        acquire(&mut wire, key);
        assert_eq!(wire.events(), []);
        wire.to(wire.now + millis(1));
    }
    assert!(!wire.sent().contains("second"));
    wire.to(began + millis(TTL / 10));
    wire.receive(GRANTED);
    assert!(wire.sent().contains("second"));
    wire.events();
    wire.to(began + millis(TTL / 2));
    assert_eq!(wire.events(), []);
    for (after, problem) in [(1, Problem::Silent), (2, Problem::Overloaded)] {
        wire.to(began + millis(TTL / 2 + after));
        let [Event::AcquireFailed(failed)] = &wire.events()[..] else {
            panic!("a try has not ended after {after} ms")
        };
        assert_eq!(failed.reason, AcquireFailure::Unreachable);
        assert_eq!(failed.problems, [(node(0), problem)]);
    }
}

#[test]
fn waiters_ask_a_busy_node_when_it_has_answered_and_in_order() {
    let mut wire = connected(4);
    for (key, patience) in [("first", 100), ("hasty", 5), ("second", 100), ("third", 90)] {
        let request = AcquireRequest {
            wait: Wait::Until(wire.now + millis(patience)),
            ..AcquireRequest::new(key, Ttl::new(millis(TTL)).unwrap())
        };
        wire.client.acquire(wire.now, request).unwrap();
        assert_eq!(wire.events(), []);
        wire.to(wire.now + millis(1));
    }
    wire.to(wire.now + millis(5));
    let [Event::AcquireFailed(failed)] = &wire.events()[..] else {
        panic!("the hasty waiter has not given up")
    };
    assert_eq!(failed.reason, AcquireFailure::Deadline);
    assert_eq!(failed.problems, [(node(0), Problem::Overloaded)]);
    for key in ["first", "second", "third"] {
        let sent = wire.sent();
        assert!(sent.contains(key), "{key}: {sent}");
        assert_eq!(sent.matches("EVALSHA").count(), 1, "{sent}");
        wire.receive(GRANTED);
        assert_matches!(wire.events()[..], [Event::Acquired(_)], "{key}");
    }
}

#[test]
fn releases_are_sent_despite_the_limit_on_pending_commands() {
    let mut wire = connected(4);
    let first = acquire(&mut wire, "first");
    wire.receive(GRANTED);
    fill(&mut wire);
    wire.sent();
    wire.client.release(wire.now, first).unwrap();
    assert!(wire.sent().contains("first"), "the release was sent");
}

#[test]
fn handovers_are_sent_despite_the_limit_on_pending_commands() {
    let mut wire = connected(4);
    let first = acquire(&mut wire, "key");
    wire.receive(GRANTED);
    wire.events();
    wire.acquire();
    fill(&mut wire);
    wire.sent();
    wire.client.release(wire.now, first).unwrap();
    let sent = wire.sent();
    assert!(sent.contains(script::HANDOVER.sha), "{sent}");
}

#[test]
fn a_waiter_subscribes_despite_the_limit_on_pending_commands() {
    let mut wire = connected(4);
    let other = acquire(&mut wire, "other");
    wire.receive(GRANTED);
    wire.acquire();
    fill(&mut wire);
    // the release takes the room that the next reply makes
    wire.client.release(wire.now, other).unwrap();
    wire.sent();
    wire.receive("*3\r\n:0\r\n:500\r\n:0\r\n");
    assert!(wire.sent().contains("SUBSCRIBE"));
}

/// The second node is not connected yet. Only one round may wait for it, so the other waiters wait for capacity.
#[test]
fn a_waiter_without_room_for_its_round_pauses() {
    let mut config: Config = config(2);
    config.limits.in_flight = 4;
    let mut wire = Wire::ready(config);
    let ttl = Ttl::new(millis(TTL)).unwrap();
    for key in ["one", "two", "three"] {
        let request = AcquireRequest {
            wait: Wait::Forever,
            ..AcquireRequest::new(key, ttl)
        };
        wire.client.acquire(wire.now, request).unwrap();
    }
    assert_eq!(wire.events(), []);
    assert!(wire.client.poll_timeout() > Some(wire.now));
}

#[test]
fn events_of_nodes_are_dropped_if_they_are_not_polled() {
    let mut config = config(1);
    config.limits.locks = 2;
    let mut world = World::with(&config);
    // 1,024 events, and four for each lock
    for _ in 0..2_000 {
        world.down(0);
        world.ready(0);
    }
    world.down(0);
    world.acquire(Wait::Try);
    let events: Vec<_> = core::iter::from_fn(|| world.poll_event()).collect();
    let (last, news) = events.split_last().unwrap();
    assert_eq!(failure(last.clone()).reason, AcquireFailure::Unreachable);
    assert!(news.iter().all(|event| matches!(event, Event::Node(_))));
    assert_eq!(news.len(), 1_032);
}

/// Releases are always sent, so they can fill a node during a round.
#[test]
fn a_try_that_needs_a_higher_token_waits_for_a_busy_node() {
    let mut wire = connected(4);
    let lock = acquire(&mut wire, "first");
    wire.receive(GRANTED);
    acquire(&mut wire, "second");
    assert!(wire.sent().contains("second"));
    wire.client.release(wire.now, lock).unwrap();
    wire.client
        .unlock(wire.now, "third", quorlock_core::Owner::DONE)
        .unwrap();
    wire.events();
    wire.sent();
    wire.receive("*3\r\n:-4\r\n:7\r\n:1700000000000000\r\n");
    assert_eq!(wire.events(), []);
    wire.receive(":1\r\n:1\r\n");
    assert!(wire.sent().contains("second"));
}

#[test]
fn tries_from_before_the_first_connection_stand_in_line() {
    let mut config = config(1);
    config.limits.in_flight = 4;
    let mut wire = Wire::new(config);
    let keys = ["first", "second", "third"];
    for key in keys {
        acquire(&mut wire, key);
    }
    shake_hands(&mut wire);
    let has_failed = |event: &Event| matches!(event, Event::AcquireFailed(_));
    assert_eq!(wire.events().into_iter().find(has_failed), None);
    for key in keys {
        assert!(wire.sent().contains(key), "{key}");
        wire.receive(GRANTED);
    }
}

/// The first rounds took long only because they waited for the connection. That says nothing about the next ones.
#[test]
fn a_slow_connection_does_not_make_the_line_give_up() {
    let mut config = config(1);
    config.limits.in_flight = 4;
    let mut wire = Wire::new(config);
    for key in ["first", "second"] {
        acquire(&mut wire, key);
    }
    // the tries end after 500 ms
    wire.to(at(300));
    shake_hands(&mut wire);
    assert!(wire.sent().contains("first"));
    wire.receive(GRANTED);
    assert!(wire.sent().contains("second"));
}

/// A client of this version of Valkey. It has sent an acquire, and got the grant after 350 ms.
fn after_slow_grant(version: &str) -> Wire {
    let server = info(&format!("{RUN}\r\nvalkey_version:{version}"));
    let mut wire = Wire::ready_with(config(1), &server);
    let request = AcquireRequest::new("key", Ttl::from_millis(10_000));
    wire.client.acquire(wire.now, request).unwrap();
    let expected = if version.starts_with('9') { 3 } else { 0 };
    assert_eq!(pings_until(&mut wire, 350), expected);
    wire.receive("*3\r\n:1\r\n:0\r\n:1\r\n");
    wire
}

fn pings_until(wire: &mut Wire, end: u64) -> usize {
    let mut sent = wire.sent();
    while wire.now < at(end) {
        wire.to(wire.now + millis(50));
        sent += &wire.sent();
    }
    sent.matches("PING").count()
}

#[test]
fn pending_nudges_cause_no_further_ones_and_no_stall() {
    for version in ["8.1.0", "9.1.0"] {
        let mut wire = after_slow_grant(version);
        assert_eq!(pings_until(&mut wire, 1_500), 0);
        assert_eq!(wire.client.problem(wire.now, node(0)), None);
    }
}

#[test]
fn a_command_behind_a_pending_nudge_gets_its_own_nudges() {
    let mut wire = after_slow_grant("9.1.0");
    pings_until(&mut wire, 500);
    wire.client.close(wire.now, at(5_000));
    assert_eq!(pings_until(&mut wire, 600), 1);
}

#[test]
fn an_answer_delays_the_next_nudge() {
    let mut wire = after_slow_grant("9.1.0");
    wire.client.close(wire.now, at(5_000));
    assert_eq!(pings_until(&mut wire, 400), 0);
    wire.receive("+PONG\r\n");
    assert_eq!(pings_until(&mut wire, 450), 0);
    assert_eq!(pings_until(&mut wire, 500), 1);
}

/// A pause of the server has begun right after `HELLO`.
#[test]
fn a_handshake_gets_nudges_too() {
    for (server, expected) in [("valkey", 2), ("others", 0)] {
        let mut wire = Wire::new(config(1));
        wire.connect();
        wire.sent();
        wire.receive(&format!(
            "%2\r\n+server\r\n$6\r\n{server}\r\n+version\r\n$5\r\n9.1.0\r\n"
        ));
        assert_eq!(pings_until(&mut wire, 250), expected);
        wire.receive(&(info(RUN) + &"+PONG\r\n".repeat(expected)));
        acquire(&mut wire, "key");
        assert!(wire.sent().contains("key"));
        wire.events();
        wire.receive(GRANTED);
        assert_matches!(wire.events()[..], [Event::Acquired(_)]);
    }
}

/// Connects to the node, and answers the whole handshake.
fn shake_hands(wire: &mut Wire) {
    wire.connect();
    wire.sent();
    wire.answer_handshake(&info(RUN));
}

/// A release fills the node, and then the node answers the open acquire: its token is too low.
fn refuse_token_while_busy(wire: &mut Wire) {
    let done = quorlock_core::Owner::DONE;
    wire.client.unlock(wire.now, "other", done).unwrap();
    wire.sent();
    wire.receive("*3\r\n:-4\r\n:7\r\n:1700000000000000\r\n");
}

#[test]
fn a_repeated_round_that_gets_no_room_blames_the_busy_node() {
    let mut wire = connected(4);
    acquire(&mut wire, "first");
    wire.sent();
    refuse_token_while_busy(&mut wire);
    wire.events();
    wire.to(at(500));
    let failed = failure(wire.events().remove(0));
    assert_eq!(failed.problems, [(node(0), Problem::Overloaded)]);
}

/// The round has begun after the later requests came, because it has stood in line itself.
#[test]
fn a_repeated_round_goes_before_those_that_stood_in_line_behind_it() {
    let mut wire = connected(4);
    for (millis, key) in [(0, "first"), (1, "second"), (2, "third"), (3, "fourth")] {
        wire.to(at(millis));
        acquire(&mut wire, key);
    }
    assert!(wire.sent().contains("first"));
    wire.to(at(10));
    wire.receive(GRANTED);
    assert!(wire.sent().contains("second"));
    refuse_token_while_busy(&mut wire);
    wire.receive(":1\r\n");
    let sent = wire.sent();
    assert!(sent.contains("second"), "{sent}");
}

#[test]
fn a_lock_behind_a_repeated_round_blames_the_busy_node() {
    let mut wire = connected(4);
    for wait in [Wait::Forever, Wait::Until(at(100))] {
        let request = AcquireRequest {
            wait,
            ..AcquireRequest::new("key", Ttl::from_millis(10_000))
        };
        wire.client.acquire(wire.now, request).unwrap();
    }
    wire.sent();
    refuse_token_while_busy(&mut wire);
    wire.events();
    wire.to(at(100));
    let failed = failure(wire.events().remove(0));
    assert_eq!(
        failed.problems,
        [(node(0), Problem::Overloaded)],
        "{failed:?}"
    );
}

/// The first round took so long that the second one would end too late.
#[test]
fn a_try_that_gets_its_turn_too_late_blames_the_overload() {
    let mut wire = connected(4);
    acquire(&mut wire, "first");
    acquire(&mut wire, "second");
    wire.events();
    wire.to(at(400));
    wire.receive(GRANTED);
    wire.events();
    wire.to(at(500));
    let failed = failure(wire.events().pop().unwrap());
    assert_eq!(failed.problems, [(node(0), Problem::Overloaded)]);
}

#[test]
fn a_try_that_gets_no_turn_also_names_the_node_that_is_down() {
    let mut config = config(3);
    config.limits.in_flight = 4;
    let mut world = World::with(&config);
    world.down(2);
    world.acquire_key("first", Wait::Try);
    world.now = at(1);
    let second = world.acquire_key("second", Wait::Try);
    world.set.handle_timeout(at(501));
    let mut failures = core::iter::repeat_with(|| failure(world.event()));
    let problems = failures.find(|it| it.lock == second).unwrap().problems;
    let (busy, down) = (Problem::Overloaded, Problem::Disconnected("gone".into()));
    let expected = [(node(0), busy.clone()), (node(1), busy), (node(2), down)];
    assert_eq!(problems, expected);
}

/// The `ZADD` has not raised the counter, so the lock must ask by script. But releases have filled the node meanwhile.
#[test]
fn a_try_whose_script_finds_the_node_full_goes_back_in_line() {
    let mut config = config(1);
    config.limits.in_flight = 8;
    let mut wire = Wire::plain(config);
    acquire(&mut wire, "first");
    assert!(wire.sent().contains("ZADD"));
    for key in ["a", "b", "c", "d"] {
        let done = quorlock_core::Owner::DONE;
        wire.client.unlock(wire.now, key, done).unwrap();
    }
    wire.sent();
    wire.receive("*2\r\n$10\r\n1700000000\r\n$1\r\n9\r\n+OK\r\n:0\r\n");
    assert_eq!(wire.events(), []);
    let asks = |wire: &mut Wire| wire.sent().contains(script::ACQUIRE.sha);
    assert!(!asks(&mut wire), "the node is still full");
    wire.receive(&":1\r\n".repeat(5));
    assert!(asks(&mut wire));
    wire.receive(GRANTED);
    assert_matches!(wire.events()[..], [Event::Acquired(_)]);
}

/// Otherwise one slow node would multiply the rounds for each busy key.
#[test]
fn a_full_node_causes_no_further_round_if_the_key_has_an_owner() {
    let mut world = World::new(3);
    world.acquire_key("key", Wait::Try);
    let acquire = world.command(Operation::Acquire);
    world.answer(0, &acquire, Said::Overloaded);
    world.answer(1, &acquire, Said::HeldByOther(Some(millis(500))));
    let reason = failure(world.event()).reason;
    assert_matches!(reason, AcquireFailure::Contended { .. });
}

/// The two other nodes have room, so a new round would start at once, and fail in the same way.
#[test]
fn a_full_node_causes_no_further_round_if_another_node_answers_with_an_error() {
    let mut world = World::new(3);
    world.acquire_key("key", Wait::Try);
    let mut rounds = 0;
    while let Some(command) = world.next_command() {
        if command.operation() == Operation::Acquire {
            rounds += 1;
            world.answer(0, &command, Said::Overloaded);
            world.answer(2, &command, Said::Done);
            world.answer(1, &command, failed("OOM command not allowed"));
        }
    }
    assert_eq!(rounds, 1);
    assert_eq!(failure(world.event()).reason, AcquireFailure::Unreachable);
}

/// Pending renewals do not make a node busy, so the client starts new rounds. It must then send their commands.
#[test]
fn pending_renewals_leave_room_for_a_whole_batch_of_rounds() {
    let mut wire = connected(8);
    for key in ["held", "held too"] {
        acquire(&mut wire, key);
        wire.receive(GRANTED);
    }
    wire.to(wire.now + millis(TTL / 3 + 1));
    acquire(&mut wire, "first");
    wire.sent();
    for key in ["second", "third"] {
        acquire(&mut wire, key);
    }
    let sent = wire.sent();
    assert!(sent.contains("second") && sent.contains("third"), "{sent}");
}
