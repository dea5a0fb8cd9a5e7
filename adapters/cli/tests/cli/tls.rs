//! Nodes that need TLS and a client certificate, or a password from a file.

use core::time::Duration;
use std::io::{self, Write};
use std::net::TcpListener;
use std::path::PathBuf;
use std::{fs, thread};

use quorlock_tests::certificates::{Certificates, Flaw};
use quorlock_tests::connection::Connection;
use quorlock_tests::servers::{Make, Options, Server};
use quorlock_tests::{make_pipe, ports, turn};
use rustix::process::Signal;

use crate::observed::hold_as;
use crate::support::{Marks, Running, outcome, quorlock_on, run_on, wait_until};

#[test]
fn a_program_runs_under_a_lock_on_an_encrypted_node() {
    let _turn = turn::take();
    let (certificates, port) = (Certificates::new(None), ports::free());
    let options = certificates.secure(Options::new(), port);
    let _server = Server::start(&options.with_binary(Make::Redis7.program().unwrap()));
    let url = [format!("rediss://127.0.0.1:{port}")];
    let path = |name| certificates.path(name).display().to_string();
    let (ca, certificate, key) = (path("ca.pem"), path("client.pem"), path("client.key"));
    let files = [
        "--ca-file",
        &ca,
        "--cert-file",
        &certificate,
        "--key-file",
        &key,
    ];
    let run = |options: &[&str]| {
        let command = ["key", "--", "echo", "done"];
        outcome(run_on(&url, &[options, &command[..]].concat()))
    };
    let done = run(&files);
    assert_eq!(
        (done.code(), &*done.stdout),
        (0, "done\n"),
        "{}",
        done.stderr
    );
    let refused = run(&["--wait", "2s", "--ca-file", &ca]);
    assert_ne!(refused.code(), 0);
    assert!(
        refused.stderr.contains("needs a client certificate"),
        "{}",
        refused.stderr
    );
    let plain = [format!("redis://127.0.0.1:{port}")];
    let options = ["--ca-file", &ca, "--node", "unix:///no/socket"];
    let unused = outcome(quorlock_on("arm", &plain, &options));
    assert_eq!(unused.code(), 64, "{}", unused.stdout);
    assert!(
        unused.stderr.contains("no URL has TLS"),
        "{}",
        unused.stderr
    );
    let plain = outcome(quorlock_on("arm", &plain, &[]));
    assert!(plain.stdout.contains("write rediss://"), "{}", plain.stdout);
    let broken = run(&["--ca-file", &key]);
    assert_eq!(broken.code(), 64);
    assert!(
        broken.stderr.contains("no certificate"),
        "{}",
        broken.stderr
    );
    let missing = run(&["--ca-file", "missing.pem"]).stderr;
    assert_eq!(missing.matches("missing.pem").count(), 1, "{missing}");
}

/// `list` opens its own connection to each primary. This one has another name than the seed.
#[test]
fn the_list_reads_a_primary_that_is_no_seed_over_tls() {
    let _turn = turn::take();
    let (certificates, port) = (Certificates::new(None), ports::free());
    let options = certificates
        .secure(Options::new(), port)
        .with_binary(Make::Redis7.program().unwrap())
        .with_line("tls-auth-clients no")
        .with_line("cluster-enabled yes")
        .with_line(format!("cluster-port {}", ports::free()))
        .with_line("cluster-announce-ip 127.0.0.1")
        .with_line("tls-cluster yes");
    let server = Server::start_young(&options);
    Connection::to(&server).add_slots(0..16_384);
    wait_until("a cluster that is up", || {
        let reply = Connection::to(&server).call(&["GET", "key"]);
        reply.value().as_error().is_none().then_some(())
    });
    let _holder = hold_as(&server, "billing", "a");
    let authority = certificates.path("ca.pem").display().to_string();
    let seed = [format!("rediss://localhost:{port}")];
    let options = [
        "--cluster",
        "--ca-file",
        &authority,
        "--server-name=127.0.0.1",
    ];
    let told = outcome(quorlock_on("list", &seed, &options));
    assert!(told.stdout.contains("held by billing"), "{}", told.stderr);
}

/// Starts a holder with a lease of 2 s. Each of these variables names a file.
fn hold(url: &[String], marks: &Marks, files: &[(&str, PathBuf)]) -> Running {
    let script = "touch running; while [ -e running ]; do sleep 0.02; done";
    let mut command = run_on(url, &["--ttl", "2s", "key", "--", "sh", "-c", script]);
    command
        .current_dir(marks.directory())
        .envs(files.iter().cloned());
    let running = Running::start(command);
    marks.wait_for("running");
    running
}

/// Ends the connection of the holder, and waits for longer than its lease.
fn disconnect(admin: &mut Connection) {
    admin.call(&["CLIENT", "KILL", "USER", "default"]);
    thread::sleep(Duration::from_millis(2_200));
}

/// Returns what the holder has printed.
fn assert_still_held(running: Running, marks: &Marks) -> String {
    fs::remove_file(marks.path("running")).unwrap();
    let done = running.finish();
    assert_eq!(done.code(), 0, "{}", done.stderr);
    done.stderr
}

/// The certificate is replaced before its key. Then the server stops accepting the old certificate, as if it had expired.
#[test]
fn a_holder_reconnects_with_a_renewed_certificate() {
    let _turn = turn::take();
    let ([old, new], port) = ([None; 2].map(Certificates::new), ports::free());
    let options = old.secure(Options::new(), port);
    let server = Server::start(&options.with_binary(Make::Redis7.program().unwrap()));
    let (url, marks) = ([format!("rediss://127.0.0.1:{port}")], Marks::new());
    let files = [
        ("QUORLOCK_CA_FILE", old.path("ca.pem")),
        ("QUORLOCK_CERT_FILE", old.path("client.pem")),
        ("QUORLOCK_KEY_FILE", old.path("client.key")),
    ];
    let running = hold(&url, &marks, &files);
    let mut admin = Connection::to(&server);
    for (file, trusted) in [("client.pem", &old), ("client.key", &new)] {
        fs::write(old.path(file), new.read(file)).unwrap();
        // the path must be new each time, or the server would resume an earlier TLS session
        let authority = marks.path(file).display().to_string();
        fs::write(&authority, trusted.read("ca.pem")).unwrap();
        admin.order(&["CONFIG", "SET", "tls-ca-cert-file", &authority]);
        disconnect(&mut admin);
    }
    assert_still_held(running, &marks);
}

/// The file of the authority is empty for a while. Then it names a new authority, and the server gets a certificate from that one.
#[test]
fn a_holder_reconnects_after_a_change_of_the_authority() {
    let _turn = turn::take();
    let ([old, new], port) = ([None; 2].map(Certificates::new), ports::free());
    let options = old.secure(Options::new(), port);
    let options = options.with_line("tls-auth-clients no");
    let server = Server::start(&options.with_binary(Make::Redis7.program().unwrap()));
    let (url, marks) = ([format!("rediss://127.0.0.1:{port}")], Marks::new());
    let trusted = marks.path("trusted.pem");
    fs::write(&trusted, old.read("ca.pem")).unwrap();
    let files = [("QUORLOCK_CA_FILE", trusted.clone())];
    let running = hold(&url, &marks, &files);
    let mut admin = Connection::to(&server);
    for (authority, own) in [(Vec::new(), &old), (new.read("ca.pem"), &new)] {
        fs::write(&trusted, authority).unwrap();
        let [pem, key] = ["server.pem", "server.key"].map(|it| own.path(it).display().to_string());
        admin.order(&["CONFIG", "SET", "tls-cert-file", &pem, "tls-key-file", &key]);
        disconnect(&mut admin);
    }
    assert_still_held(running, &marks);
}

#[test]
fn a_certificate_for_another_host_needs_that_server_name() {
    let _turn = turn::take();
    let (certificates, port) = (Certificates::new(Some(Flaw::OtherName)), ports::free());
    let options = certificates
        .secure(Options::new(), port)
        .with_line("tls-auth-clients no");
    let _server = Server::start(&options.with_binary(Make::Redis7.program().unwrap()));
    let url = [format!("rediss://127.0.0.1:{port}")];
    let ca = certificates.path("ca.pem").display().to_string();
    for (name, code) in [("redis.example", 0), ("other.example", 69), ("no name", 64)] {
        let ran = outcome(run_on(
            &url,
            &["-n", "--ca-file", &ca, "--server-name", name, "key", "true"],
        ));
        assert_eq!(ran.code(), code, "{name}: {}", ran.stderr);
    }
}

#[test]
fn a_port_that_ignores_the_tls_handshake_or_hangs_up_gets_a_hint() {
    let _turn = turn::take();
    let listener = TcpListener::bind("127.0.0.1:0").unwrap();
    let url = [format!("rediss://{}", listener.local_addr().unwrap())];
    let certificates = Certificates::new(None);
    let ca = certificates.path("ca.pem").display().to_string();
    let arm = || outcome(quorlock_on("arm", &url, &["--wait=1s", "--ca-file", &ca])).stdout;
    let hung_up = thread::scope(|scope| {
        scope.spawn(|| drop(listener.accept()));
        arm()
    });
    assert!(hung_up.contains("too many clients"), "{hung_up}");
    let silent = arm();
    assert!(silent.contains("this port has TLS"), "{silent}");
}

#[test]
fn a_password_comes_from_a_file() {
    let _turn = turn::take();
    let server = Server::start(&Options::new().with_password("s3cret"));
    let url = [server.address().to_string()];
    let directory = tempfile::tempdir().unwrap();
    let file = directory.path().join("password");
    fs::write(&file, "s3cret\n").unwrap();
    let file = file.display().to_string();
    let arguments = ["--password-file", &file, "key", "--", "echo", "done"];
    let done = outcome(run_on(&url, &arguments));
    assert_eq!(
        (done.code(), &*done.stdout),
        (0, "done\n"),
        "{}",
        done.stderr
    );
    // an inner `quorlock run` might send the password to other servers
    let mut outer = run_on(&url, &["key", "env"]);
    outer
        .env("QUORLOCK_PASSWORD_FILE", &file)
        .env("QUORLOCK_USER", "default");
    let inner = outcome(outer).stdout;
    assert!(inner.contains("QUORLOCK_KEY=key"), "{inner}");
    assert!(
        !inner.contains(&file) && !inner.contains("QUORLOCK_USER"),
        "{inner}"
    );
    let missing = outcome(run_on(
        &url,
        &["--password-file", "/dev/none", "key", "echo"],
    ));
    assert_eq!(missing.code(), 64, "{}", missing.stderr);
    assert!(missing.stderr.contains("/dev/none"), "{}", missing.stderr);
}

/// The file is empty while it is rewritten, then it is missing, and then it has a new password.
#[test]
fn a_holder_reconnects_with_the_last_password_that_it_could_read() {
    let _turn = turn::take();
    let (server, marks) = (
        Server::start(&Options::new().with_password("s3cret")),
        Marks::new(),
    );
    let file = marks.path("password");
    fs::write(&file, "s3cret").unwrap();
    let url = [server.address().to_string()];
    let files = [("QUORLOCK_PASSWORD_FILE", file.clone())];
    let running = hold(&url, &marks, &files);
    let mut admin = Connection::to(&server);
    for spoil in [|file| fs::write(file, ""), fs::remove_file] {
        spoil(&file).unwrap();
        disconnect(&mut admin);
    }
    fs::write(&file, "new").unwrap();
    admin.order(&["CONFIG", "SET", "requirepass", "new"]);
    disconnect(&mut admin);
    fs::remove_file(&file).unwrap();
    disconnect(&mut admin);
    // a read would wait for a writer
    make_pipe(&file);
    disconnect(&mut admin);
    let told = assert_still_held(running, &marks);
    let warnings = told.matches("keeps the former password");
    assert_eq!(warnings.count(), 2, "{told}");
}

/// Some editors on Windows begin each file with such a mark.
#[test]
fn files_may_begin_with_a_byte_order_mark() {
    let _turn = turn::take();
    let (certificates, port) = (Certificates::new(None), ports::free());
    let options = certificates.secure(Options::new().with_password("s3cret"), port);
    let _server = Server::start(&options.with_binary(Make::Redis7.program().unwrap()));
    let (marks, other) = (Marks::new(), Certificates::new(None));
    let mut command = quorlock_on("list", &[format!("rediss://127.0.0.1:{port}")], &[]);
    let mark = "\u{feff}".as_bytes();
    // as after `cat` of two such files
    let authorities = [other.read("ca.pem"), certificates.read("ca.pem")];
    for (option, content) in [
        ("--ca-file", authorities.join(mark)),
        ("--cert-file", certificates.read("client.pem")),
        ("--key-file", certificates.read("client.key")),
        ("--password-file", b"s3cret\r\n".to_vec()),
    ] {
        let file = marks.path(option);
        fs::write(&file, [mark, &content].concat()).unwrap();
        command.arg(option).arg(file);
    }
    let listed = outcome(command);
    assert_eq!(listed.code(), 0, "{}", listed.stderr);
}

/// Rustls reports each of these two problems only as an "unexpected error".
#[test]
fn missing_authorities_and_unsupported_keys_get_advice() {
    let _turn = turn::take();
    let listener = TcpListener::bind("127.0.0.1:0").unwrap();
    let url = [format!("rediss://{}", listener.local_addr().unwrap())];
    let mut in_container = run_on(&url, &["-n", "key", "true"]);
    in_container.envs([("SSL_CERT_FILE", "/missing"), ("SSL_CERT_DIR", "/missing")]);
    let told = outcome(in_container).stderr;
    assert!(told.contains("install ca-certificates"), "{told}");

    let certificates = Certificates::new(None);
    let key = "-----BEGIN PRIVATE KEY-----\nAAAA\n-----END PRIVATE KEY-----\n";
    fs::write(certificates.path("client.key"), key).unwrap();
    let mut command = run_on(&url, &["-n", "key", "true"]);
    command.env("QUORLOCK_CERT_FILE", certificates.path("client.pem"));
    command.env("QUORLOCK_KEY_FILE", certificates.path("client.key"));
    let told = outcome(command).stderr;
    assert!(told.contains("RSA with 2048 to 4096 bits"), "{told}");
}

/// `--password-file <(vault read ..)` is a pipe, which can be read only once.
#[test]
fn secrets_come_from_pipes() {
    let _turn = turn::take();
    let (certificates, port) = (Certificates::new(None), ports::free());
    let options = certificates.secure(Options::new().with_password("s3cret"), port);
    let options = options.with_line("tls-auth-clients no");
    let _server = Server::start(&options.with_binary(Make::Redis7.program().unwrap()));
    let url = [format!("rediss://127.0.0.1:{port}")];
    fs::write(certificates.path("password"), "s3cret").unwrap();
    for (piped, content, other, file) in [
        ("--password-file", "password", "--ca-file", "ca.pem"),
        ("--ca-file", "ca.pem", "--password-file", "password"),
    ] {
        let (reader, mut writer) = io::pipe().unwrap();
        writer.write_all(&certificates.read(content)).unwrap();
        drop(writer);
        let mut command = quorlock_on("list", &url, &[]);
        command
            .args([piped, "/dev/stdin", other])
            .arg(certificates.path(file));
        let listed = command.stdin(reader).output().unwrap();
        assert!(listed.status.success(), "{piped}: {listed:?}");
    }
}

/// A second attempt to open the pipe would wait for another writer.
#[test]
fn a_named_pipe_with_the_password_is_opened_once() {
    let _turn = turn::take();
    let server = Server::start(&Options::new().with_password("s3cret"));
    let marks = Marks::new();
    let pipe = marks.path("password");
    make_pipe(&pipe);
    let mut command = run_on(&[server.address().to_string()], &["key", "true"]);
    command.env("QUORLOCK_PASSWORD_FILE", &pipe);
    thread::spawn(move || fs::write(pipe, "s3cret"));
    let outcome = outcome(command);
    assert_eq!(outcome.code(), 0, "{}", outcome.stderr);
}

#[test]
fn a_password_file_that_was_always_empty_or_a_pipe_gives_no_warning() {
    let _turn = turn::take();
    let (server, marks) = (Server::start(&Options::new()), Marks::new());
    let (empty, pipe) = (marks.path("empty"), marks.path("pipe"));
    fs::write(&empty, "").unwrap();
    make_pipe(&pipe);
    let files = [empty, pipe.clone()];
    thread::spawn(move || {
        let mut writer = fs::File::create(&pipe).unwrap();
        fs::remove_file(pipe).unwrap();
        writer.write_all(b"any")
    });
    for file in files {
        let mut command = run_on(&[server.url()], &["key", "true"]);
        command.env("QUORLOCK_PASSWORD_FILE", file);
        let ran = outcome(command);
        assert_eq!(ran.code(), 0, "{}", ran.stderr);
        assert!(!ran.stderr.contains("former password"), "{}", ran.stderr);
    }
}

/// As with `--password-file <(pass redis)`, which asks the user for a passphrase.
#[test]
fn the_wait_for_a_password_is_no_part_of_the_wait_for_the_nodes() {
    let _turn = turn::take();
    let server = Server::start(&Options::new().with_password("s3cret"));
    let url = [server.address().to_string()];
    let start = |subcommand| {
        let (reader, writer) = io::pipe().unwrap();
        let mut command = quorlock_on(subcommand, &url, &["--password-file", "/dev/stdin", "key"]);
        command.stdin(reader);
        (Running::start(command), writer)
    };
    let started = ["list", "status", "unlock"].map(start);
    thread::sleep(Duration::from_millis(2_500));
    for (running, mut writer) in started {
        writer.write_all(b"s3cret").unwrap();
        drop(writer);
        let outcome = running.finish();
        assert_eq!(outcome.code(), 0, "{}", outcome.stderr);
    }
}

#[test]
fn a_signal_ends_the_wait_for_a_password() {
    let marks = Marks::new();
    let pipe = marks.path("password");
    make_pipe(&pipe);
    let mut command = run_on(&["127.0.0.1:1".to_owned()], &["key", "true"]);
    command.env("QUORLOCK_PASSWORD_FILE", &pipe);
    let running = Running::start(command);
    // this returns when `quorlock` has opened the pipe to read it
    let _writer = fs::OpenOptions::new().write(true).open(&pipe).unwrap();
    running.signal(Signal::TERM);
    assert_eq!(running.finish().code(), 143);
}

/// The second URL would be the name of the lock, and the log would show its password.
#[test]
fn each_url_needs_its_option() {
    let url = "redis://:s3cret@127.0.0.1:1";
    for (subcommand, arguments) in [
        ("run", &["-n", "--node", url, url, "key", "true"][..]),
        ("status", &["--node=a", url]),
        ("status", &["--node", url, url, url]),
    ] {
        let ran = outcome(quorlock_on(subcommand, &[], arguments));
        assert_eq!(ran.code(), 64, "{}", ran.stderr);
        assert!(ran.stderr.contains("once for each"), "{}", ran.stderr);
        assert!(!ran.stderr.contains("s3cret"), "{}", ran.stderr);
    }
    let other = [
        "--embedded=1",
        "s3://bucket/name",
        "true",
        "--node",
        url,
        url,
    ];
    assert_eq!(outcome(run_on(&[], &other)).code(), 0);
}

const URL: &str = "redis://:s3cret@127.0.0.1:1";

#[test]
fn a_password_in_the_wrong_place_is_not_shown() {
    // `_` stands for a space inside a word
    for (line, advice) in [
        ("run -n key --node URL URL -- true", "once for each"),
        ("run -n --node URL --key a URL true", "once for each"),
        ("run -n --node URL --key URL true", "once for each"),
        ("run -n --shard a=URL b=URL true", "once for each"),
        ("run -n --node_URL key true", "once for each"),
        ("run -n --node URL key --nodes=URL true", "'--node'"),
        (
            "run -n --node URL key --password=s3cret true",
            "'--password'",
        ),
        ("run -n --node URL key -ps3cret true", "'-p'"),
        ("run -n --node URL key --password_s3cret true", "two words"),
        ("status --node URL --password_s3cret", "two words"),
        ("status --node URL --password\ts3cret", "two words"),
        ("status --node URL --password:s3cret", "two words"),
        ("run --node URL --key a --every 1h ldap -ws3cret", "--every"),
        ("status --node rediss://a --ca-file URL", "once for each"),
        (
            "status --node rediss://a --server-name URL",
            "once for each",
        ),
        ("run -n --node URL :s3cret@host key true", "once for each"),
        ("status --node u:s3cret@a u:s3cret@b", "once for each"),
        ("run --node u:s3cret@a u:s3cret@b:1 true", "once for each"),
        ("run --node u:other@a u:s3cret@b true", "once for each"),
        ("status --node redis://u:s3cret@a u:s3cret@b", "once for"),
        ("run --node URL rediz://:s3cret@b true", "once for each"),
        ("arm --node u:other@a v:s3cret@b", "once for each"),
        ("status --node URL URL,URL", "once for each"),
        ("status --node URL redis://u:a/s3cret@h:x", "once for each"),
        ("status --node URL a=redis://u:a/s3cret@h", "once for each"),
        ("status --node URL redis://a/s3cret@h", "once for each"),
        ("status --node URL tls://:s3cret@h", "once for each"),
        ("status --node URL redis://h", "once for each"),
        ("status --shard a=URL b=:s3cret@h", "once for each"),
        (
            "status --shard a=u:s3cret@a --shard b=b c=u:s3cret@c",
            "once for each",
        ),
        ("status --shard a=URL b=h,:s3cret@i", "once for each"),
        ("status --shard a=URL b=:a,s3cret@h", "once for each"),
        ("status --shard a=URL b=/s?pass=s3cret", "once for each"),
        ("status --node URL redis://:s3cret", "once for each"),
        ("status --node URL a=redis://s3cret@h", "once for each"),
        ("list --node URL a=unix:///s?pass=s3cret", "once for each"),
        ("list --node URL redis://h?password=s3cret", "once for each"),
        ("status --node URL /run/socket?pass=s3cret", "once for each"),
        ("status --node URL --cluster=URL", "once for each"),
        ("status --node URL --wait URL", "once for each"),
        ("arm --node URL, URL, URL", "once for each"),
        ("URL status", "once for each"),
        ("status --shard eu=rediss://:s3cret@a,b", "before each node"),
        (
            "list --shard eu=rediss://a --shard us=:s3cret@b",
            "before each node",
        ),
        (
            "status --node rediss://a --node :s3cret@b",
            "before each node",
        ),
        ("status --node a --password-file s3cret", "name of a file"),
        ("status --node a --password-file /s3cret", "name of a file"),
        (
            "status --node a --password-file /a/s3cret",
            "name of a file",
        ),
        ("status --node URL --password-file /dev/null", "both a URL"),
        ("status --key-file -----BEGIN_s3cret", "name of a file"),
        (
            "status --node rediss://a --cert-file /dev/null --key-file=-----BEGIN_s3cret",
            "name of a file",
        ),
    ] {
        let word = |it: &str| it.replace("URL", URL).replace('_', " ");
        let words: Vec<_> = line.split(' ').map(word).collect();
        let words: Vec<_> = words.iter().map(String::as_str).collect();
        let ran = outcome(quorlock_on(words[0], &[], &words[1..]));
        assert_eq!(ran.code(), 64, "{line}: {}", ran.stderr);
        assert!(ran.stderr.contains(advice), "{line}: {}", ran.stderr);
        assert!(!ran.stderr.contains("s3cret"), "{line}: {}", ran.stderr);
    }
    let mut help = quorlock_on("status", &[], &["--help-all"]);
    help.env("QUORLOCK_PASSWORD_FILE", "s3cret");
    help.env("QUORLOCK_KEY_FILE", "s3cret");
    help.env("QUORLOCK_CLUSTER", URL);
    let help = outcome(help).stdout;
    assert!(help.contains("QUORLOCK_KEY_FILE") && !help.contains("s3cret"));
}

#[test]
fn a_key_that_only_looks_like_a_url_is_accepted() {
    for key in [
        "copy:redis://cache/1",
        "copy:redis://cache:6379/1",
        "::1",
        "to=bob@example.com",
        "out=/data/pass=2/part-0",
        "mail:redis://cache/1:bob@example.com",
        "/render?scene=1&pass=2",
        "https://example.com/report?pass=2",
    ] {
        let ran = outcome(run_on(&[], &["--embedded=1", key, "true", URL]));
        assert_eq!(ran.code(), 0, "{key}: {}", ran.stderr);
    }
}

/// The user expects encryption. Without TLS, the client would send the password in plain text.
#[test]
fn each_option_for_tls_needs_a_url_with_tls() {
    for options in [
        &["--server-name=a"][..],
        &["--cert-file=/dev/null", "--key-file=/dev/null"],
    ] {
        let told = outcome(quorlock_on(
            "status",
            &["redis://127.0.0.1:1".to_owned()],
            options,
        ));
        assert!(
            told.stderr.contains("no URL has TLS"),
            "{options:?}: {}",
            told.stderr
        );
    }
}
