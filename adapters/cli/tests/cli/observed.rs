//! `quorlock list` and `quorlock watch` show who holds a lock.

use core::time::Duration;
use std::fs::{self, File};
use std::io::{self, BufRead, BufReader, Read, Write};
use std::net::{TcpListener, TcpStream};
use std::process::Stdio;
use std::thread;

use bytes::BytesMut;
use quorlock_resp::{CommandDecoder, DecodeLimits};
use quorlock_tests::connection::Connection;
use quorlock_tests::proxy::{Door, Link, Proxy};
use quorlock_tests::servers::{Fleet, Options, Server, calls};
use quorlock_tests::turn;
use rustix::process::Signal;

use crate::support::{
    Marks, Outcome, Running, outcome, quorlock_on, run_on, run_script, wait_until,
};
use crate::terminal::Shell;

/// Holds a lock until the file `done` exists.
const HOLD: &str = "touch held; while [ ! -e done ]; do sleep 0.02; done";

fn list(fleet: &Fleet, arguments: &[&str]) -> Outcome {
    outcome(quorlock_on("list", &fleet.urls(), arguments))
}

/// Operators watch the number of errors. And each read would count as a use of the key, so the server would evict other keys first.
#[test]
fn a_list_reads_no_key_of_another_type() {
    let _turn = turn::take();
    let fleet = Fleet::start(1);
    Connection::to(&fleet[0]).call(&["HSET", "hash", "field", "value"]);
    Connection::to(&fleet[0]).order(&["SET", "string", "value"]);
    assert_eq!(list(&fleet, &[]).code(), 0);
    assert_eq!(calls(&fleet[0], "getrange"), 1);
}

#[test]
fn a_list_that_a_server_refuses_is_explained() {
    let _turn = turn::take();
    let fleet = Fleet::start(1);
    Connection::to(&fleet[0]).order(&["SET", "key", "value"]);
    for right in ["-getrange", "-scan"] {
        Connection::to(&fleet[0]).order(&["ACL", "SETUSER", "default", "+@all", right]);
        let refused = list(&fleet, &[]);
        assert_eq!(refused.code(), 69);
        let words = format!("{}: NOPERM ", fleet[0].address());
        assert!(refused.stderr.contains(&words), "{}", refused.stderr);
    }
    // a user also finds the names of keys that it may not read
    let permissions = [
        "ACL",
        "SETUSER",
        "default",
        "+@all",
        "resetkeys",
        "~quorlock:*",
    ];
    Connection::to(&fleet[0]).order(&permissions);
    assert_eq!(list(&fleet, &[]).code(), 0);
}

/// Answers each `SCAN` with one of two cursors, and hangs up after many commands.
fn scan_in_a_circle(mut stream: &TcpStream) -> io::Result<()> {
    let mut decoder = CommandDecoder::new(DecodeLimits::DEFAULT);
    let (mut input, mut chunk, mut cursor) = (BytesMut::new(), [0; 4_096], 1);
    for _ in 0..5_000 {
        let len = stream.read(&mut chunk)?;
        if len == 0 {
            break;
        }
        input.extend(chunk.iter().take(len));
        while let Some(command) = decoder.decode(&mut input).unwrap() {
            if command.arguments().next() == Some(b"SCAN") {
                cursor = 3 - cursor;
                stream.write_all(format!("*2\r\n$1\r\n{cursor}\r\n*0\r\n").as_bytes())?;
            } else {
                stream.write_all(b"+OK\r\n")?;
            }
        }
    }
    Ok(())
}

#[test]
fn a_scan_that_goes_in_a_circle_does_not_hang_the_list() {
    let listener = TcpListener::bind("127.0.0.1:0").unwrap();
    let url = listener.local_addr().unwrap().to_string();
    thread::spawn(move || {
        // one connection is the client's, and the other one scans
        for stream in listener.incoming().take(2) {
            thread::spawn(move || scan_in_a_circle(&stream?));
        }
    });
    let listed = outcome(quorlock_on("list", &[url], &["--wait=20s", "job:*"]));
    assert_eq!(listed.code(), 69);
    assert!(
        listed.stderr.contains("same cursor twice"),
        "{}",
        listed.stderr
    );
}

#[test]
fn unlock_fails_if_the_mark_of_a_job_stays() {
    let _turn = turn::take();
    let fleet = Fleet::start(1);
    assert_eq!(
        outcome(run_on(&fleet.urls(), &["--every", "1h", "job", "true"])).code(),
        0
    );
    Connection::to(&fleet[0]).order(&["ACL", "SETUSER", "default", "-del"]);
    let refused = outcome(quorlock_on("unlock", &fleet.urls(), &["job"]));
    assert_eq!(refused.code(), 69, "{}", refused.stdout);
}

/// One node of two has the mark of a job, or a key that `unlock` may not delete.
#[test]
fn a_lock_that_no_client_can_get_is_not_called_free() {
    let _turn = turn::take();
    let fleet = Fleet::start(2);
    let ask = |command, key| outcome(quorlock_on(command, &fleet.urls(), &[key]));
    let job = outcome(run_on(&fleet.urls(), &["--every", "1h", "job", "true"]));
    assert_eq!(job.code(), 0, "{}", job.stderr);
    Connection::to(&fleet[0]).call(&["DEL", "job"]);
    for command in ["status", "list"] {
        let shown = ask(command, "job").stdout;
        assert!(shown.contains(" blocked by "), "{shown}");
        assert!(shown.contains("free in "), "{shown}");
    }
    let unlocked = ask("unlock", "job");
    assert_eq!(unlocked.code(), 0, "{}", unlocked.stderr);
    assert!(
        unlocked.stdout.contains("`job`: free"),
        "{}",
        unlocked.stdout
    );
    Connection::to(&fleet[0]).order(&["SET", "job", "foreign"]);
    assert_eq!(ask("unlock", "job").code(), 69);
}

#[test]
fn all_that_is_held_is_listed_and_nothing_else() {
    let _turn = turn::take();
    let fleet = Fleet::start(3);
    let marks = Marks::new();
    for server in fleet.iter() {
        let mut connection = Connection::to(server);
        connection.call(&["RPUSH", "list", "element"]);
        for number in 0..2_000 {
            connection.order(&["SET", &format!("session:{number}"), "somebody"]);
        }
    }
    assert_eq!(list(&fleet, &[]).stdout, "");
    let job = ["--every", "1h", "nightly", "true"];
    assert_eq!(outcome(run_on(&fleet.urls(), &job)).code(), 0);
    let running = run_script(&fleet, &marks, &[], HOLD);
    marks.wait_for("held");
    let all = list(&fleet, &[]);
    assert_eq!((all.code(), &*all.stderr), (0, ""));
    let lines: Vec<&str> = all.stdout.lines().collect();
    let holder = format!("`key`: held by quorlock:{} at 127.0.0.1, ", running.pid());
    assert!(
        lines.len() == 2
            && lines[0].starts_with(&holder)
            && lines[1].starts_with("`nightly`: done, again in 29m")
            && lines.iter().all(|line| line.len() <= 80),
        "{}",
        all.stdout
    );
    let some = list(&fleet, &["--json", "night*"]).answers();
    assert_eq!(some.len(), 1);
    assert_eq!(
        (&some[0]["key"], &some[0]["state"]),
        (&"nightly".into(), &"done".into())
    );

    fleet[0].pause();
    let all = list(&fleet, &[]);
    assert_eq!(
        (all.code(), all.stdout.lines().count()),
        (0, 2),
        "{}",
        all.stderr
    );
    fleet[1].kill();
    let some = list(&fleet, &[]);
    fleet[0].resume();
    assert_eq!(some.code(), 69);
    assert!(
        some.stderr.contains("too few nodes could be read"),
        "{}",
        some.stderr
    );
    fs::write(marks.path("done"), "").unwrap();
}

#[test]
fn the_list_asks_once_for_holders_that_are_gone() {
    let _turn = turn::take();
    let fleet = Fleet::start(1);
    let mut connection = Connection::to(&fleet[0]);
    // more locks than `list` reads at a time
    for number in 1_000..2_100 {
        let owner = format!("{}-{}", number.to_string().repeat(8), "0".repeat(11));
        connection.call(&["SET", &format!("key-{number}"), &owner, "PX", "600000"]);
    }
    assert_eq!(list(&fleet, &[]).stdout.lines().count(), 1_100);
    assert_eq!(calls(&fleet[0], "client|list"), 1);
}

/// A program may allow longer keys than the command does.
#[test]
fn the_list_says_that_it_leaves_out_a_long_key() {
    let _turn = turn::take();
    let fleet = Fleet::start(1);
    let owner = format!("{}-{}", "1".repeat(32), "0".repeat(11));
    for key in ["short", &"k".repeat(5_000)] {
        Connection::to(&fleet[0]).order(&["SET", key, &owner, "PX", "600000"]);
    }
    let listed = list(&fleet, &[]);
    assert_eq!((listed.code(), listed.stdout.lines().count()), (69, 1));
    assert!(listed.stderr.contains("is left out"), "{}", listed.stderr);
}

#[test]
fn a_server_with_two_names_counts_as_one_for_the_list() {
    let _turn = turn::take();
    let fleet = Fleet::start(2);
    let second_name = format!("redis://localhost:{}", fleet[0].port());
    let urls = [fleet[0].url(), second_name, fleet[1].url()];
    fleet[1].kill();
    let some = outcome(quorlock_on("list", &urls, &[]));
    assert_eq!(some.code(), 69, "{}", some.stderr);
    assert!(
        some.stderr.contains("is the same server as"),
        "{}",
        some.stderr
    );
}

#[test]
fn each_change_of_a_lock_is_a_line() {
    let _turn = turn::take();
    let fleet = Fleet::start(3);
    let marks = Marks::new();
    let watch = Running::start(quorlock_on("watch", &fleet.urls(), &["key"]));
    thread::sleep(Duration::from_secs(1));
    let running = run_script(&fleet, &marks, &[], HOLD);
    let holder = format!("held by quorlock:{} at 127.0.0.1", running.pid());
    marks.wait_for("held");
    thread::sleep(Duration::from_secs(1));
    fs::write(marks.path("done"), "").unwrap();
    assert_eq!(running.finish().code(), 0);
    thread::sleep(Duration::from_secs(1));
    watch.signal(Signal::INT);
    let told = watch.finish().stdout;
    // the text after the time
    let changes: Vec<&str> = told.lines().map(|line| &line[21..]).collect();
    assert_eq!(changes, ["free", &holder, "free"], "{told}");
}

/// Opens a connection as the client `name` with the id `digit`, and gives the lock `key` to this client.
pub(crate) fn hold_as(server: &Server, name: &str, digit: &str) -> Connection {
    let mut holder = Connection::to(server);
    holder.order(&["CLIENT", "SETNAME", &format!("{name}@{}", digit.repeat(8))]);
    holder.order(&["SET", "key", &format!("{}-{:011}", digit.repeat(32), 1)]);
    holder
}

/// All clients of the library on one host look alike by default.
#[test]
fn a_new_holder_with_the_same_name_is_a_change() {
    let _turn = turn::take();
    let fleet = Fleet::start(1);
    let _first = hold_as(&fleet[0], "quorlock", "a");
    let watch = Running::start(quorlock_on("watch", &fleet.urls(), &["--json", "key"]));
    thread::sleep(Duration::from_secs(1));
    let _second = hold_as(&fleet[0], "quorlock", "b");
    thread::sleep(Duration::from_secs(1));
    watch.signal(Signal::INT);
    let changes = watch.finish().answers();
    let digits = changes.iter().map(|it| &it["owner"].as_str().unwrap()[..1]);
    assert_eq!(digits.collect::<Vec<_>>(), ["a", "b"]);
}

/// The search for a name needs a new connection, which gets no answer here.
#[test]
fn watch_misses_no_holder_while_it_looks_for_a_name() {
    let _turn = turn::take();
    let fleet = Fleet::start(1);
    let slow = Proxy::start(fleet[0].address());
    let arguments = ["--wait", "1m", "--json", "key"];
    let watch = Running::start(quorlock_on("watch", &[slow.url()], &arguments));
    wait_until("it reads the lock", || {
        (calls(&fleet[0], "pttl") > 0).then_some(())
    });
    slow.switch_door(Door::Hold);
    let holders = ["a", "b", "c", "d"];
    for digit in holders {
        hold_as(&fleet[0], "billing", digit);
        thread::sleep(Duration::from_millis(800));
    }
    watch.signal(Signal::INT);
    let changes = watch.finish().answers();
    let owners = changes.iter().filter_map(|it| it["owner"].as_str());
    assert_eq!(owners.map(|it| &it[..1]).collect::<Vec<_>>(), holders);
}

/// Each lock is on a quorum, so the other two nodes know all locks.
#[test]
fn a_slow_node_does_not_delay_the_list() {
    let _turn = turn::take();
    let fleet = Fleet::start(3);
    let _holder = [1, 2].map(|index| hold_as(&fleet[index], "billing", "a"));
    // 40 pages of keys, with two round trips for each
    let fill = "for i = 1, 20000 do redis.call('SET', 'other:' .. i, '') end";
    Connection::to(&fleet[2]).call(&["EVAL", fill, "0"]);
    let slow = Proxy::start(fleet[2].address());
    slow.switch_both(Link::Delay(Duration::from_millis(50)));
    let urls = [fleet[0].url(), fleet[1].url(), slow.url()];
    let listed = outcome(quorlock_on("list", &urls, &[]));
    assert_eq!(listed.code(), 0, "{}", listed.stderr);
    assert!(listed.stdout.contains("`key`: held"), "{}", listed.stdout);
    let pages = calls(&fleet[2], "scan");
    assert!(pages < 30, "{pages}");
}

/// The search for a name needs new connections, and the line waits for it.
#[test]
fn a_slow_node_does_not_delay_the_name_of_a_holder() {
    let _turn = turn::take();
    let fleet = Fleet::start(3);
    let slow = Proxy::start(fleet[2].address());
    let urls = [fleet[0].url(), fleet[1].url(), slow.url()];
    let watch = Running::start(quorlock_on("watch", &urls, &["--wait", "1m", "key"]));
    thread::sleep(Duration::from_secs(1));
    slow.switch_door(Door::Hold);
    let _holder = [0, 1].map(|index| hold_as(&fleet[index], "billing", "a"));
    thread::sleep(Duration::from_secs(1));
    watch.signal(Signal::INT);
    let told = watch.finish().stdout;
    assert!(told.contains("held by billing"), "{told}");
}

#[test]
fn a_long_wait_does_not_make_watch_wait_long_for_a_name() {
    let _turn = turn::take();
    let fleet = Fleet::start(1);
    let slow = Proxy::start(fleet[0].address());
    let urls = [slow.url()];
    let watch = Running::start(quorlock_on("watch", &urls, &["--wait", "1m", "key"]));
    thread::sleep(Duration::from_secs(1));
    slow.switch_door(Door::Hold);
    let _holder = hold_as(&fleet[0], "billing", "a");
    thread::sleep(Duration::from_secs(4));
    watch.signal(Signal::INT);
    let told = watch.finish().stdout;
    assert!(told.contains("held by"), "{told}");
}

/// A script would take a second line for a new holder.
#[test]
fn a_name_that_comes_late_is_no_change() {
    let _turn = turn::take();
    let fleet = Fleet::start(1);
    let proxy = Proxy::start(fleet[0].address());
    let watch = Running::start(quorlock_on("watch", &[proxy.url()], &["--json", "key"]));
    thread::sleep(Duration::from_secs(1));
    proxy.switch_door(Door::Reset);
    let _holder = hold_as(&fleet[0], "billing", "a");
    thread::sleep(Duration::from_secs(1));
    proxy.heal();
    thread::sleep(Duration::from_secs(1));
    watch.signal(Signal::INT);
    let changes = watch.finish().answers();
    let states = changes.iter().map(|it| it["state"].as_str().unwrap());
    assert_eq!(states.collect::<Vec<_>>(), ["free", "held"]);
}

/// Each request waits 200 ms for the silent node. That time must be a part of the pause, and not be added to it.
#[test]
fn a_silent_node_does_not_make_watch_ask_less_often() {
    let _turn = turn::take();
    let fleet = Fleet::start(3);
    let watch = Running::start(quorlock_on("watch", &fleet.urls(), &["key"]));
    thread::sleep(Duration::from_secs(1));
    fleet[2].pause();
    let before = calls(&fleet[0], "pttl");
    thread::sleep(Duration::from_secs(3));
    let requests = calls(&fleet[0], "pttl") - before;
    watch.signal(Signal::INT);
    watch.finish();
    assert!((9..=16).contains(&requests), "{requests}");
}

/// Otherwise the memory of a long `watch` grows with each new holder.
#[test]
fn the_name_of_a_former_holder_that_is_gone_is_forgotten() {
    let _turn = turn::take();
    let fleet = Fleet::start(1);
    let first = hold_as(&fleet[0], "billing", "a");
    let watch = Running::start(quorlock_on("watch", &fleet.urls(), &["key"]));
    thread::sleep(Duration::from_secs(1));
    drop(first);
    let mut second = hold_as(&fleet[0], "orders", "b");
    thread::sleep(Duration::from_secs(1));
    second.order(&["SET", "key", &format!("{}-{:011}", "a".repeat(32), 1)]);
    thread::sleep(Duration::from_secs(1));
    watch.signal(Signal::INT);
    let told = watch.finish().stdout;
    let holders = told.lines().map(|line| line.split(' ').nth(3).unwrap());
    assert_eq!(
        holders.collect::<Vec<_>>(),
        ["billing", "orders", "aaaaaaaa"]
    );
}

#[test]
fn new_holders_are_named_after_the_password_has_changed() {
    let _turn = turn::take();
    let fleet = Fleet::start(1);
    let marks = Marks::new();
    let file = marks.path("password");
    let set_password = |password: &str| {
        let rule = format!(">{password}");
        let user = ["ACL", "SETUSER", "ada", "on", "resetpass", &rule];
        Connection::to(&fleet[0]).order(&[&user[..], &["+@all", "~*", "&*"]].concat());
        fs::write(&file, password).unwrap();
    };
    set_password("old");
    let path = file.to_str().unwrap();
    let options = ["--user", "ada", "--password-file", path, "key"];
    // each refused login takes a round trip, which is no reason to stop asking for names
    let distant = Proxy::start(fleet[0].address());
    distant.switch_both(Link::Delay(Duration::from_millis(50)));
    let watch = Running::start(quorlock_on("watch", &[distant.url()], &options));
    thread::sleep(Duration::from_secs(1));
    // the file gets the new password before the server does
    fs::write(&file, "new").unwrap();
    let _nameless = hold_as(&fleet[0], "orders", "a");
    thread::sleep(Duration::from_millis(600));
    set_password("new");
    let _holder = hold_as(&fleet[0], "billing", "b");
    thread::sleep(Duration::from_secs(1));
    watch.signal(Signal::INT);
    let told = watch.finish().stdout;
    assert!(told.contains("held by billing at 127.0.0.1"), "{told}");
}

#[test]
fn watch_warns_of_a_password_file_that_has_gone() {
    let _turn = turn::take();
    let server = Server::start(&Options::new().with_password("s3cret"));
    let marks = Marks::new();
    let file = marks.path("password");
    fs::write(&file, "s3cret").unwrap();
    let options = ["--password-file", file.to_str().unwrap(), "key"];
    let watch = Running::start(quorlock_on(
        "watch",
        &[server.address().to_string()],
        &options,
    ));
    let wait_for_reads = || {
        let before = calls(&server, "pttl");
        wait_until("it has read the lock twice", || {
            (calls(&server, "pttl") >= before + 2).then_some(())
        });
    };
    wait_for_reads();
    fs::remove_file(&file).unwrap();
    Connection::to(&server).call(&["CLIENT", "KILL", "TYPE", "normal"]);
    wait_for_reads();
    watch.signal(Signal::INT);
    let told = watch.finish().stderr;
    assert!(told.contains("keeps the former password"), "{told}");
}

/// The state stays unknown, but the cause changes.
#[test]
fn watch_prints_each_new_error_once() {
    let _turn = turn::take();
    let server = Server::start(&Options::new());
    let mut admin = Connection::to(&server);
    admin.order(&["ACL", "SETUSER", "watcher", "on", ">word", "+@all", "&*"]);
    let url = format!("redis://watcher:word@{}", server.address());
    let watch = Running::start(quorlock_on("watch", &[url], &["key"]));
    let wait_for_readings = |admin: &mut Connection, error| {
        wait_until(error, || {
            let stats = admin.call(&["INFO", "errorstats"]);
            let stats = String::from_utf8_lossy(stats.bytes());
            stats.contains(error).then_some(())
        });
        thread::sleep(Duration::from_secs(2));
    };
    wait_for_readings(&mut admin, "NOPERM");
    admin.call(&["ACL", "DELUSER", "watcher"]);
    wait_for_readings(&mut admin, "WRONGPASS");
    watch.signal(Signal::INT);
    let shown = watch.finish().stdout;
    let counts = ["NOPERM", "WRONGPASS", " unknown, "].map(|it| shown.matches(it).count());
    assert_eq!(counts, [1; 3], "{shown}");
}

#[test]
fn a_lock_that_can_not_be_read_is_explained() {
    let _turn = turn::take();
    let fleet = Fleet::start(1);
    Connection::to(&fleet[0]).call(&["RPUSH", "key", "element"]);
    let seconds = |options: &[&str]| {
        let watch = Running::start(quorlock_on("watch", &fleet.urls(), options));
        thread::sleep(Duration::from_secs(1));
        watch.signal(Signal::INT);
        watch.finish()
    };
    let told = seconds(&["key"]).stdout;
    let lines: Vec<&str> = told.lines().map(|line| &line[21..]).collect();
    let words = format!("{}: WRONGTYPE", fleet[0].address());
    assert!(lines[0].starts_with(&words), "{told}");
    assert_eq!(
        lines[1..],
        ["unknown, too few nodes could be read and trusted"]
    );
    let told = &seconds(&["--json", "key"]).answers()[0];
    assert!(told["error"].as_str().unwrap().starts_with(&words));
}

#[test]
fn the_list_says_why_a_lock_is_unknown() {
    let _turn = turn::take();
    let fleet = Fleet::start(1);
    let _holder = hold_as(&fleet[0], "billing", "a");
    Connection::to(&fleet[0]).order(&["ACL", "SETUSER", "default", "-eval"]);
    let words = format!("{}: NOPERM", fleet[0].address());
    let text = list(&fleet, &[]);
    assert_eq!(
        text.stdout,
        "`key`: unknown, too few nodes could be read and trusted\n"
    );
    assert!(text.stderr.contains(&words), "{}", text.stderr);
    let json = &list(&fleet, &["--json"]).answers()[0];
    assert!(json["error"].as_str().unwrap().starts_with(&words));
}

/// As in `quorlock watch key | head -n 1`.
#[test]
fn it_ends_when_its_reader_does() {
    let _turn = turn::take();
    let fleet = Fleet::start(1);
    let mut command = quorlock_on("watch", &fleet.urls(), &["key"]);
    let mut watch = command.stdout(Stdio::piped()).spawn().unwrap();
    let mut line = String::new();
    let mut output = BufReader::new(watch.stdout.take().unwrap());
    output.read_line(&mut line).unwrap();
    assert!(line.ends_with("free\n"), "{line}");
    drop(output);
    wait_until("the end of watch", || watch.try_wait().unwrap());
}

/// As in `quorlock list | head -n 1`, and on a full disk.
#[test]
fn only_a_closed_pipe_is_no_error() {
    let _turn = turn::take();
    let fleet = Fleet::start(1);
    for subcommand in ["status", "watch", "--help"] {
        let command = || quorlock_on(subcommand, &fleet.urls(), &["key"]);
        let (reader, writer) = std::io::pipe().unwrap();
        drop(reader);
        let closed = command().stdout(writer).output().unwrap();
        assert_eq!(closed.status.code(), Some(0), "{subcommand}");
        assert_eq!(String::from_utf8_lossy(&closed.stderr), "", "{subcommand}");
        let full = File::options().write(true).open("/dev/full").unwrap();
        let full = command().stdout(full).output().unwrap();
        assert_eq!(full.status.code(), Some(71), "{subcommand}");
        let error = String::from_utf8_lossy(&full.stderr);
        assert!(error.contains("can't write to stdout"), "{error}");
    }
}

#[test]
fn in_a_terminal_one_line_is_kept_up_to_date() {
    let _turn = turn::take();
    let fleet = Fleet::start(1);
    let holder = Marks::new();
    let running = run_script(&fleet, &holder, &[], HOLD);
    holder.wait_for("held");
    let shell = Shell::start(Marks::new());
    shell.write_script(&quorlock_on("watch", &fleet.urls(), &["key"]));
    shell.press("sh start\n");
    let screen = |what: &str, times| {
        wait_until(what, || {
            let screen = shell.screen();
            (screen.matches(what).count() >= times).then_some(screen)
        })
    };
    screen("s left", 3);
    fs::write(holder.path("done"), "").unwrap();
    let screen = screen(" free", 2);
    assert_eq!(running.finish().code(), 0);
    let lines: Vec<&str> = screen
        .lines()
        .filter(|line| line.contains("held by"))
        .collect();
    assert_eq!(lines.len(), 1, "{screen}");
    // the remaining time is the last part of a line
    let writes = lines[0].split("\r\x1b[K");
    assert!(writes.clone().all(|shown| shown.len() < 80), "{screen}");
    assert!(writes.last().unwrap().ends_with("at 127.0.0.1"), "{screen}");
}

/// The permissions are those of `core/docs/command.md`.
#[test]
fn a_user_that_may_only_read_sees_the_locks() {
    let _turn = turn::take();
    let fleet = Fleet::start(1);
    let mut connection = Connection::to(&fleet[0]);
    let owner = format!("{:032x}-{:011}", 1, 7);
    connection.order(&["SET", "key", &owner, "PX", "60000"]);
    let permissions = "ACL SETUSER default -@all ~* +@read +@connection +@scripting -@dangerous \
        +client|list +info +time -function";
    connection.order(&permissions.split(' ').collect::<Vec<_>>());
    for (command, arguments) in [("list", &[][..]), ("status", &["--fencing", "off", "key"])] {
        let told = outcome(quorlock_on(command, &fleet.urls(), arguments));
        assert_eq!(told.code(), 0, "{command}: {}", told.stderr);
        assert!(
            told.stdout.contains("held by"),
            "{command}: {}",
            told.stdout
        );
    }
    let told = outcome(quorlock_on(
        "unlock",
        &fleet.urls(),
        &["--fencing", "off", "key"],
    ));
    assert!(
        told.stderr.contains("check that this user may"),
        "{}",
        told.stderr
    );
}
