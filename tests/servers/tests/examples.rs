//! Runs the example programs as separate processes. Each counts under a lock and must not lose an increment.
#![allow(
    clippy::indexing_slicing,
    clippy::unwrap_used,
    missing_docs,
    reason = "tests"
)]

use core::assert_matches;
use core::time::Duration;
use std::ffi::OsStr;
use std::fs;
use std::io::{self, BufRead, BufReader, Read, Write};
use std::net::TcpStream;
use std::os::unix::process::ExitStatusExt;
use std::path::{Path, PathBuf};
use std::process::{Child, Command, Stdio};
use std::sync::OnceLock;
use std::thread;
use std::time::Instant;

use quorlock_embedded::{Trial, try_loop};
use quorlock_tests::conformance::{wait_for_releases, wait_until};
use quorlock_tests::connection::{Connection, keys};
use quorlock_tests::ports;
use quorlock_tests::proxy::{Link, Proxy};
use quorlock_tests::repository::{build_if_old, example, outside_of_cargo, target};
use quorlock_tests::safety::assert_safe;
use quorlock_tests::servers::{Options, Server};
use quorlock_tests::turn;
use rustix::process::{Pid, Signal, kill_process};

/// Arguments of a program that adds to the number in a file.
struct Work<'a> {
    file: &'a Path,
    times: u32,
    hold: Duration,
    lease: Duration,
    nodes: &'a [String],
}

/// Builds the example in C.
fn c_example() -> PathBuf {
    let program = Path::new(env!("CARGO_TARGET_TMPDIR")).join("counter");
    let [source, header] = ["examples/counter.c", "quorlock.h"].map(|it| c_package().join(it));
    build_if_old(&program, &[&source, &header, c_library()], |program| {
        link("cc", &["-std=c11"], &source, program);
    });
    program
}

/// Builds the library for C, once in each process.
fn c_library() -> &'static Path {
    static LIBRARY: OnceLock<PathBuf> = OnceLock::new();
    LIBRARY.get_or_init(|| {
        let built = outside_of_cargo(env!("CARGO"))
            .args(["build", "-q", "-p", "quorlock-c"])
            .status();
        assert!(built.unwrap().success());
        target().join("debug/libquorlock_c.a")
    })
}

fn c_package() -> PathBuf {
    Path::new(env!("CARGO_MANIFEST_DIR")).join("../../adapters/c")
}

/// Builds a program that uses the library for C.
fn link(compiler: &str, options: &[&str], source: &Path, program: &Path) {
    let linked = Command::new(compiler)
        .args(options)
        .args(["-Wall", "-Wextra", "-Werror", "-I"])
        .arg(c_package())
        .arg(source)
        .arg(c_library())
        .args(["-lm", "-o"])
        .arg(program)
        .status();
    assert!(linked.unwrap().success());
}

#[test]
fn the_header_for_c_is_also_for_cpp() {
    let directory = tempfile::tempdir().unwrap();
    let (source, program) = (directory.path().join("a.cpp"), directory.path().join("a"));
    let text = "#include \"quorlock.h\"\nint main() { quorlock_free(nullptr); }\n";
    fs::write(&source, text).unwrap();
    link("c++", &["-std=c++11"], &source, &program);
    assert!(Command::new(program).status().unwrap().success());
}

#[test]
fn the_example_in_c_does_not_wait_for_a_lock_that_can_not_be() {
    let arguments = ["file", "1", "0", "10001", "127.0.0.1:1"];
    let ended = Command::new(c_example()).args(arguments).status();
    assert_eq!(ended.unwrap().code(), Some(64));
}

#[test]
fn the_example_in_c_logs_in() {
    let directory = tempfile::tempdir().unwrap();
    let options = Options::new().with_password("a word");
    let server = Server::start_aged(&options, Duration::from_hours(1));
    let file = directory.path().join("counter");
    for (password, expected) in [("a wrong word", 1), ("a word", 0)] {
        let mut program = Command::new(c_example());
        program.env("REDIS_PASSWORD", password).arg(&file);
        program.args(["1", "0", "2000", &server.address().to_string()]);
        let ran = program.output().unwrap();
        assert_eq!(ran.status.code(), Some(expected));
        let errors = String::from_utf8(ran.stderr).unwrap();
        for words in ["WRONGPASS", "waiting does not help"] {
            assert_eq!(errors.contains(words), expected != 0, "{errors}");
        }
    }
    assert_eq!(fs::read_to_string(&file).unwrap(), "1\n");
}

/// Runs a loop whose first node is at `address`, and whose other nodes refuse the login. Its errors must have this `reason`, and
/// must not blame TLS.
fn assert_connect_fails(program: impl AsRef<OsStr>, address: &str, reason: &str) {
    let directory = tempfile::tempdir().unwrap();
    let locked = || Server::start(&Options::new().with_password("a word"));
    let servers = [locked(), locked()];
    let mut program = Command::new(program);
    program.arg(directory.path().join("counter"));
    program.args(["1", "0", "2000", address]);
    let ran = program.args(addresses(&servers)).output().unwrap();
    let errors = String::from_utf8(ran.stderr).unwrap();
    let is_plain = errors.contains(reason) && !errors.contains("TLS");
    assert!(is_plain, "{errors}");
}

/// A socket is writable after a failed connect too. The client would blame TLS if it were told that the connection stood.
#[test]
fn the_loops_with_raw_sockets_do_not_report_a_closed_port_as_connected() {
    for program in [c_example(), example("mio")] {
        assert_connect_fails(program, "127.0.0.1:1", "Connection refused");
    }
}

/// TCP has no route to a broadcast address, so `connect` fails at once. The socket is then writable, and shows no error.
#[test]
fn the_example_in_c_says_why_it_could_not_start_to_connect() {
    assert_connect_fails(c_example(), "255.255.255.255:1", "Network is unreachable");
}

/// The read blocks for longer than the lease, and the loop renews nothing meanwhile. Another holder has written 20 by then.
#[test]
fn the_example_in_c_does_not_write_after_a_slow_read() {
    let directory = tempfile::tempdir().unwrap();
    let (file, servers) = (directory.path().join("counter"), servers(1));
    quorlock_tests::make_pipe(&file);
    let work = Work {
        file: &file,
        times: 1,
        hold: Duration::ZERO,
        lease: Duration::from_secs(1),
        nodes: &addresses(&servers),
    };
    let mut client = start(&c_example(), &work);
    // this returns when the client has opened the pipe to read it
    let mut pipe = fs::File::create(&file).unwrap();
    fs::remove_file(&file).unwrap();
    fs::write(&file, "20\n").unwrap();
    thread::sleep(work.lease);
    pipe.write_all(b"7\n").unwrap();
    drop(pipe);
    let status = client.wait().unwrap();
    assert_eq!(fs::read_to_string(&file).unwrap(), "21\n");
    assert!(status.success());
}

fn start(program: &Path, work: &Work<'_>) -> Child {
    Command::new(program)
        .arg(work.file)
        .arg(work.times.to_string())
        .arg(work.hold.as_millis().to_string())
        .arg(work.lease.as_millis().to_string())
        .args(work.nodes)
        .stdout(Stdio::piped())
        .spawn()
        .unwrap()
}

/// Servers with a long uptime, so that clients with default settings let them vote.
fn servers(count: usize) -> Vec<Server> {
    let start = |_| Server::start_aged(&Options::new(), Duration::from_hours(1));
    (0..count).map(start).collect()
}

fn addresses(servers: &[Server]) -> Vec<String> {
    let address = |server: &Server| server.address().to_string();
    servers.iter().map(address).collect()
}

/// The example makes none of the mistakes that `try_loop` knows.
fn makes_no_known_mistake(program: &Path) {
    let directory = tempfile::tempdir().unwrap();
    let (program, path) = (program.to_owned(), directory.path().to_owned());
    let tried = try_loop(move |task: &Trial| {
        let nodes: Vec<_> = task.nodes.iter().map(ToString::to_string).collect();
        let mut child = start(
            &program,
            &Work {
                file: &path.join(&task.key),
                times: 1,
                hold: task.hold,
                lease: task.lease,
                nodes: &nodes,
            },
        );
        let status = child.wait()?;
        if status.success() {
            return Ok(());
        }
        Err(io::Error::other(format!("the example ended with {status}")))
    });
    assert!(tried.is_ok(), "{}", tried.unwrap_err());
}

/// Five clients add 40 each while one of three nodes is paused.
fn loses_no_increment(program: &Path) {
    let directory = tempfile::tempdir().unwrap();
    let servers = servers(3);
    let nodes = addresses(&servers);
    servers[1].pause();
    let file = directory.path().join("counter");
    let work = Work {
        file: &file,
        times: 40,
        hold: Duration::ZERO,
        lease: Duration::from_secs(2),
        nodes: &nodes,
    };
    let clients: Vec<_> = (0..5).map(|_| start(program, &work)).collect();
    for client in clients {
        assert!(client.wait_with_output().unwrap().status.success());
    }
    let number = fs::read_to_string(&file).unwrap();
    assert_safe(number == "200\n", number);
}

/// The duration in the program's output after `words`.
fn told(child: &mut Child, words: &str) -> Duration {
    let lines = BufReader::new(child.stdout.as_mut().unwrap()).lines();
    let line = lines
        .map(Result::unwrap)
        .find(|line| line.starts_with(words))
        .unwrap();
    println!("{line}");
    let time = line[words.len()..].split_whitespace().next().unwrap();
    let digits = time.trim_end_matches(|unit: char| unit.is_alphabetic() || unit == 'µ');
    let number: f64 = digits.parse().unwrap();
    Duration::from_secs_f64(match &time[digits.len()..] {
        "s" => number,
        "ms" => number / 1e3,
        "µs" => number / 1e6,
        _ => number / 1e9,
    })
}

/// The node is paused, so the lease runs out. The release can't show such a loss.
#[test]
fn the_examples_that_hold_a_lock_fail_if_its_lease_runs_out() {
    turn::at_once(["hold", "smol_hold"], |name| {
        let servers = servers(1);
        let mut program = Command::new(example(name));
        program.args(["key", "30"]).args(addresses(&servers));
        let mut holder = program.stdout(Stdio::piped()).spawn().unwrap();
        let mut lines = BufReader::new(holder.stdout.take().unwrap()).lines();
        assert!(lines.next().unwrap().unwrap().starts_with("acquired"));
        servers[0].pause();
        assert!(lines.next().unwrap().unwrap().starts_with("stopped"));
        assert_eq!(holder.wait().unwrap().code(), Some(1), "{name}");
    });
}

/// Another owner has the key for as long as the work takes.
#[test]
fn the_examples_that_hold_a_lock_start_their_work_after_the_grant() {
    turn::at_once(["hold", "smol_hold"], |name| {
        let servers = servers(1);
        let mut program = Command::new(example(name));
        Connection::to(&servers[0]).call(&["SET", "key", "other", "PX", "2000"]);
        program.args(["key", "2"]).args(addresses(&servers));
        let output = String::from_utf8(program.output().unwrap().stdout).unwrap();
        // the first renewal comes after a second
        let was_renewed = output.contains("done after") && !output.contains("after 0 ");
        assert!(was_renewed, "{name}: {output}");
    });
}

/// Two of three nodes are paused while the client holds the lock.
fn tells_a_loss_in_time(program: &Path) {
    let directory = tempfile::tempdir().unwrap();
    let servers = servers(3);
    let nodes = addresses(&servers);
    let work = Work {
        file: &directory.path().join("counter"),
        times: 1,
        hold: Duration::from_secs(3),
        lease: Duration::from_secs(1),
        nodes: &nodes,
    };
    let mut client = start(program, &work);
    std::thread::sleep(Duration::from_secs(1));
    servers[0].pause();
    servers[2].pause();
    let left = told(&mut client, "lost ");
    assert!(left > Duration::ZERO && left <= Duration::from_millis(10));
    client.kill().unwrap();
    client.wait().unwrap();
}

/// One client is stopped while it holds the lock, and its lease ends. Meanwhile another one adds 5.
fn loses_no_increment_after_a_pause(program: &Path) {
    let directory = tempfile::tempdir().unwrap();
    let servers = servers(1);
    let work = Work {
        file: &directory.path().join("counter"),
        times: 1,
        hold: Duration::from_millis(1_500),
        lease: Duration::from_secs(1),
        nodes: &addresses(&servers),
    };
    let mut stopped = start(program, &work);
    wait_until("the lock", || !keys(&servers[0]).is_empty());
    thread::sleep(Duration::from_millis(600));
    let signal = |signal| kill_process(Pid::from_child(&stopped), signal).unwrap();
    signal(Signal::STOP);
    let other = Work {
        times: 5,
        hold: Duration::ZERO,
        ..work
    };
    assert!(start(program, &other).wait().unwrap().success());
    // by then, the work would be done
    thread::sleep(work.hold);
    signal(Signal::CONT);
    assert!(stopped.wait().unwrap().success());
    assert_eq!(fs::read_to_string(work.file).unwrap(), "6\n");
}

/// The key is deleted while the client works. No renewal comes before the end of the work, so only the release shows the loss.
fn fails_if_the_release_shows_a_loss(program: &Path) {
    let directory = tempfile::tempdir().unwrap();
    let servers = servers(1);
    let work = Work {
        file: &directory.path().join("counter"),
        times: 1,
        hold: Duration::from_secs(1),
        lease: Duration::from_secs(10),
        nodes: &addresses(&servers),
    };
    let mut client = start(program, &work);
    let mut server = Connection::to(&servers[0]);
    wait_until("the lock", || {
        server.call(&["DEL", "counter"]).bytes() == b":1\r\n"
    });
    assert_eq!(client.wait().unwrap().code(), Some(1));
}

/// The example must also release its lock then.
fn fails_if_the_file_can_not_be_used(program: &Path) {
    let directory = tempfile::tempdir().unwrap();
    let servers = servers(1);
    let damaged = directory.path().join("damaged");
    fs::write(&damaged, "seven").unwrap();
    for file in [&damaged, &directory.path().join("missing/counter")] {
        let work = Work {
            file,
            times: 1,
            hold: Duration::ZERO,
            lease: Duration::from_secs(10),
            nodes: &addresses(&servers),
        };
        assert_eq!(start(program, &work).wait().unwrap().code(), Some(1));
        wait_for_releases(&servers);
    }
    assert_eq!(fs::read_to_string(damaged).unwrap(), "seven");
}

/// A write fails or ends the process. The file must still have the old number.
fn keeps_the_number_if_a_write_fails(program: &Path) {
    let directory = tempfile::tempdir().unwrap();
    let (file, servers) = (directory.path().join("counter"), servers(1));
    fs::write(&file, "7\n").unwrap();
    let mut limited = Command::new("sh");
    limited.args(["-c", "ulimit -c 0; ulimit -f 0; exec \"$@\"", "sh"]);
    limited.args([program, &file]).args(["1", "0", "1000"]);
    let output = limited.args(addresses(&servers)).output().unwrap();
    assert_eq!(output.status.signal(), Some(Signal::XFSZ.as_raw()));
    assert_eq!(fs::read_to_string(file).unwrap(), "7\n");
}

/// The round trip to the nodes takes 60 ms.
fn releases_in_one_round_trip(program: &Path) {
    let directory = tempfile::tempdir().unwrap();
    for count in [1, 3] {
        let servers = servers(count);
        let far = servers.iter().map(|server| {
            let proxy = Proxy::start(server.address());
            proxy.switch_both(Link::Delay(Duration::from_millis(30)));
            proxy
        });
        let far: Vec<_> = far.collect();
        let nodes: Vec<_> = far.iter().map(|it| it.address().to_string()).collect();
        let work = Work {
            file: &directory.path().join("counter"),
            times: 1,
            hold: Duration::ZERO,
            lease: Duration::from_secs(5),
            nodes: &nodes,
        };
        let mut client = start(program, &work);
        let took = told(&mut client, "released after ");
        assert!(took > Duration::from_millis(59) && took < Duration::from_millis(115));
        assert!(client.wait().unwrap().success());
    }
}

macro_rules! examples {
    ($($name:ident: $program:expr;)*) => {$(
        mod $name {
            #[test]
            fn makes_no_known_mistake() {
                super::makes_no_known_mistake(&$program);
            }

            #[test]
            fn loses_no_increment_while_a_node_is_frozen() {
                super::loses_no_increment(&$program);
            }

            #[test]
            fn loses_no_increment_after_a_pause() {
                super::loses_no_increment_after_a_pause(&$program);
            }

            #[test]
            fn tells_a_loss_before_validity_ends() {
                super::tells_a_loss_in_time(&$program);
            }

            #[test]
            fn fails_if_the_release_shows_a_loss() {
                super::fails_if_the_release_shows_a_loss(&$program);
            }

            #[test]
            fn fails_if_the_file_can_not_be_used() {
                super::fails_if_the_file_can_not_be_used(&$program);
            }

            #[test]
            fn keeps_the_number_if_a_write_fails() {
                super::keeps_the_number_if_a_write_fails(&$program);
            }

            #[test]
            fn releases_in_one_round_trip() {
                super::releases_in_one_round_trip(&$program);
            }
        }
    )*};
}

examples! {
    blocking: super::example("counter");
    c: super::c_example();
    mio: super::example("mio");
    redis_rs: super::example("redis_counter");
    threads: super::example("threads");
}

// --- The web service ---

/// The status and the body of a reply.
fn ask(port: u16, method: &str, path: &str) -> Option<(u16, String)> {
    let mut stream = TcpStream::connect(("127.0.0.1", port)).ok()?;
    let head = "Host: localhost\r\nConnection: close\r\nContent-Length: 0";
    write!(stream, "{method} {path} HTTP/1.1\r\n{head}\r\n\r\n").ok()?;
    let mut answer = String::new();
    stream.read_to_string(&mut answer).ok()?;
    let (head, body) = answer.split_once("\r\n\r\n")?;
    let status = head.split(' ').nth(1)?.parse().ok()?;
    Some((status, body.to_owned()))
}

/// A counter of `/metrics`.
fn counter(port: u16, name: &str) -> u64 {
    let (_, text) = ask(port, "GET", "/metrics").unwrap();
    let line = text.lines().find_map(|line| line.strip_prefix(name));
    line.unwrap().trim().parse().unwrap()
}

/// The file of the account is a pipe, so the request waits under its lock until the key is deleted.
#[test]
fn a_request_fails_if_its_key_was_deleted_or_its_file_is_damaged() {
    let server = Server::start_aged(&Options::new(), Duration::from_hours(1));
    let (port, directory) = (ports::free(), tempfile::tempdir().unwrap());
    let file = directory.path().join("a");
    quorlock_tests::make_pipe(&file);
    let mut command = Command::new(example("service"));
    command.arg(port.to_string()).arg(directory.path());
    let mut replica = command.arg(server.url()).spawn().unwrap();
    let deadline = Instant::now() + Duration::from_secs(10);
    while !matches!(ask(port, "GET", "/ready"), Some((200, _))) {
        assert!(Instant::now() < deadline, "not ready");
        thread::sleep(Duration::from_millis(20));
    }
    let asking = thread::spawn(move || ask(port, "POST", "/accounts/a"));
    let mut pipe = fs::File::create(&file).unwrap();
    Connection::to(&server).call(&["DEL", "account:a"]);
    pipe.write_all(b"7\n").unwrap();
    drop(pipe);
    let answer = asking.join().unwrap();
    let damaged = directory.path().join("b");
    fs::write(&damaged, "seven").unwrap();
    let refused = ask(port, "POST", "/accounts/b");
    replica.kill().unwrap();
    replica.wait().unwrap();
    // 503 would invite the caller to repeat a change that was made
    assert_matches!(answer, Some((500, _)));
    assert_eq!(fs::read_to_string(file).unwrap(), "8");
    assert_matches!(refused, Some((500, _)));
    assert_eq!(fs::read_to_string(damaged).unwrap(), "seven");
}

#[test]
fn two_replicas_lose_no_request_and_leave_no_key() {
    let start = |_| Server::start_aged(&Options::new(), Duration::from_hours(1));
    let servers: Vec<Server> = (0..3).map(start).collect();
    let (program, directory) = (example("service"), tempfile::tempdir().unwrap());
    let ports = [ports::free(), ports::free()];
    let mut replicas: Vec<Child> = ports
        .iter()
        .map(|port| {
            let mut command = Command::new(&program);
            command.arg(port.to_string()).arg(directory.path());
            command
                .args(servers.iter().map(Server::url))
                .spawn()
                .unwrap()
        })
        .collect();
    let deadline = Instant::now() + Duration::from_secs(10);
    for port in ports {
        while !matches!(ask(port, "GET", "/ready"), Some((200, _))) {
            assert!(Instant::now() < deadline, "not ready");
            thread::sleep(Duration::from_millis(20));
        }
    }
    // another name for the file of an account would have another lock
    let aliases = ["/accounts/.%2Falias", "/accounts/Alias"].map(|it| ask(ports[0], "POST", it));
    turn::at_once(0..20, |caller| {
        for request in 0..50 {
            let path = format!("/accounts/{}", (caller + request) % 10);
            let answer = ask(ports[request % 2], "POST", &path);
            assert_matches!(answer, Some((200, _)));
        }
    });
    for account in 0..10 {
        let number = fs::read_to_string(directory.path().join(account.to_string())).unwrap();
        assert_safe(number == "100", number);
    }
    for name in ["quorlock_acquired_total", "quorlock_released_total"] {
        let counted = ports.map(|port| counter(port, name));
        println!("{name}: {counted:?}");
        assert_eq!(counted, [500, 500], "{name}");
    }
    for replica in &mut replicas {
        kill_process(Pid::from_child(replica), Signal::TERM).unwrap();
        assert!(replica.wait().unwrap().success());
    }
    for server in &servers {
        assert_eq!(keys(server), Vec::<String>::new());
    }
    assert_matches!(aliases, [Some((400, _)), Some((400, _))]);
}
