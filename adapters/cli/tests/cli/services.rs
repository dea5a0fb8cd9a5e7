//! Tries the settings of `core/docs/services.md`, copied from the page, on servers with the limits of each service.

use std::fs;
use std::os::unix::fs::{PermissionsExt, symlink};
use std::path::Path;
use std::process::Command;

use quorlock_tests::certificates::Certificates;
use quorlock_tests::connection::Connection;
use quorlock_tests::repository::root;
use quorlock_tests::servers::{Make, Options, Server};
use quorlock_tests::{ports, turn};
use tempfile::TempDir;

use crate::support::Running;

/// How the service authenticates its users.
enum Login {
    /// The user on the page, with the permissions on the page.
    User,
    /// Any user with this password.
    Password(&'static str),
}

/// The services in the order of the page, and the commands that each of them refuses.
const SERVICES: [(&str, Login, &[&str]); 6] = [
    ("Amazon ElastiCache", Login::User, &["CONFIG", "DEBUG"]),
    ("Amazon MemoryDB", Login::User, &["CONFIG", "DEBUG"]),
    (
        "Azure Managed Redis",
        Login::Password("ACCESS_KEY"),
        &["DEBUG", "ROLE", "SELECT"],
    ),
    (
        "Google Memorystore",
        Login::Password("PASSWORD"),
        &["ACL", "CLIENT", "CONFIG", "DEBUG"],
    ),
    (
        "Redis Cloud",
        Login::User,
        &["DEBUG", "ROLE", "SELECT", "SWAPDB"],
    ),
    (
        "Upstash",
        Login::Password("PASSWORD"),
        &["CLIENT", "CONFIG", "INFO", "WAIT"],
    ),
];

/// The first code block in this language.
fn block<'a>(text: &'a str, language: &str) -> &'a str {
    let (_, code) = text.split_once(&format!("```{language}\n")).unwrap();
    code.split("```").next().unwrap()
}

/// Runs the commands of a section with another host in the URL. The system trusts the authority `authority`.
fn start(section: &str, address: &str, authority: &Path) -> (Running, TempDir) {
    let code = block(section, "sh");
    let (before, host) = code.rsplit_once('@').unwrap();
    let end = host.find(['/', '\'', '\n']).unwrap();
    let code = format!("{before}@{address}{}", &host[end..]);
    println!("{code}");
    let directory = TempDir::new().unwrap();
    let path = |name| directory.path().join(name);
    fs::write(path("report.sh"), "#!/bin/sh\necho done\n").unwrap();
    fs::set_permissions(path("report.sh"), fs::Permissions::from_mode(0o755)).unwrap();
    for name in ["server-ca.pem", "redis_ca.pem"] {
        symlink(authority, path(name)).unwrap();
    }
    symlink(env!("CARGO_BIN_EXE_quorlock"), path("quorlock")).unwrap();
    let search = format!("{}:/usr/bin:/bin", directory.path().display());
    let mut command = Command::new("sh");
    command.args(["-e", "-c", &code]);
    command.current_dir(directory.path()).env("PATH", search);
    command.env("SSL_CERT_FILE", authority);
    (Running::start(command), directory)
}

/// The servers are new, so `quorlock` waits for eleven seconds. All services are tried at the same time.
#[test]
fn the_settings_of_each_service_work() {
    let _turn = turn::take();
    let page = fs::read_to_string(root().join("core/docs/services.md")).unwrap();
    let mut sections = page.split("\n## ");
    let permissions = block(sections.next().unwrap(), "text");
    let certificates = Certificates::new(None);
    let authority = certificates.path("ca.pem");
    let mut running = Vec::new();
    for (name, login, refused) in SERVICES {
        let section = sections.next().unwrap();
        assert!(section.starts_with(name), "{section}");
        let port = ports::free();
        let options = certificates.secure(Options::new(), port);
        let mut options = options
            .with_binary(Make::Redis7.program().unwrap())
            .with_line("port 0")
            .with_line("tls-auth-clients no")
            .with_line("maxmemory 100mb")
            .with_line("maxmemory-policy noeviction");
        options = match login {
            Login::User => options
                .with_password("administrator")
                .with_line(format!("user locks >PASSWORD {permissions}")),
            Login::Password(password) => options.with_password(password),
        };
        for command in refused {
            options = options.with_line(format!("rename-command {command} \"\""));
        }
        let is_cluster = section.contains("--cluster nightly");
        if is_cluster {
            options = options
                .with_line("cluster-enabled yes")
                .with_line(format!("cluster-port {}", ports::free()))
                .with_line("cluster-announce-ip 127.0.0.1")
                .with_line("tls-cluster yes");
        }
        let server = Server::start_young(&options);
        if is_cluster {
            let mut connection = Connection::open_unix(&server.socket()).unwrap();
            connection.order(&["AUTH", "administrator"]);
            connection.add_slots(0..16_384);
        }
        let started = start(section, &format!("127.0.0.1:{port}"), &authority);
        running.push((name, started, [Some(server), None]));
    }

    let section = sections.next().unwrap();
    assert!(section.starts_with("Kubernetes") && sections.next().is_none());
    let options = Options::new().with_password("PASSWORD");
    let refused = options.clone().with_line("rename-command FLUSHALL \"\"");
    let primary = Server::start_young(&refused);
    let monitor = format!("sentinel monitor mymaster 127.0.0.1 {} 1", primary.port());
    let options = options.into_sentinel().with_line(monitor);
    let sentinel = Server::start_young(&options.with_line("sentinel auth-pass mymaster PASSWORD"));
    let started = start(section, &sentinel.address().to_string(), &authority);
    running.push(("Kubernetes", started, [Some(primary), Some(sentinel)]));

    for (name, (running, _directory), _servers) in running {
        let outcome = running.finish();
        println!("{name}: {}", outcome.stderr);
        assert_eq!((outcome.code(), &*outcome.stdout), (0, "done\n"), "{name}");
        assert!(outcome.stderr.contains(", verified ("), "{name}");
    }
}
