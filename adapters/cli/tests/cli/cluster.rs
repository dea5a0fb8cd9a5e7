//! Locks on a Redis Cluster.

use core::time::Duration;
use std::net::TcpListener;
use std::{slice, thread};

use quorlock_tests::connection::{Connection, keys};
use quorlock_tests::proxy::{Door, Link, Proxy};
use quorlock_tests::servers::{
    Cluster, Options, PRIMARIES, Server, calls, home_of, node_id, slot_of,
};
use quorlock_tests::{ports, turn};

use crate::support::{Marks, Running, outcome, preload, quorlock_on, wait_until};

#[test]
fn a_key_is_locked_and_found_on_the_primary_that_has_its_slot() {
    let _turn = turn::take();
    let cluster = Cluster::start(&Options::new());
    let seeds = [cluster[PRIMARIES].url()];
    let ask = |subcommand, arguments: &[&str]| {
        let arguments = [&["--cluster"], arguments].concat();
        outcome(quorlock_on(subcommand, &seeds, &arguments))
    };
    let home = cluster[home_of(slot_of(&cluster[0], "job"))].address();
    let seed = seeds[0].clone();
    let inner = format!(
        "{} status --cluster --node {seed} job",
        env!("CARGO_BIN_EXE_quorlock")
    );
    let ran = ask("run", &["job", "--", "sh", "-c", &inner]);
    assert_eq!(ran.code(), 0, "{} {}", ran.stdout, ran.stderr);
    assert!(ran.stderr.contains("1 of 1 votes in"), "{}", ran.stderr);
    let lines: Vec<_> = ran.stdout.lines().collect();
    assert!(lines[0].contains(&home.to_string()), "{}", ran.stdout);
    assert!(lines[1].contains("1 of 1 nodes vote"), "{}", ran.stdout);
    assert!(lines[2].contains("`job`: held by"), "{}", ran.stdout);

    // in a cluster, the counters have other names
    let other_data = ["SET", "quorlock:tokens", "text"];
    Connection::to(&cluster[home_of(slot_of(&cluster[0], other_data[1]))]).order(&other_data);
    let status = ask("status", &[]);
    assert_eq!(status.code(), 0, "{} {}", status.stdout, status.stderr);
    for primary in &cluster[..PRIMARIES] {
        let name = primary.address().to_string();
        assert!(status.stdout.contains(&name), "{name}: {}", status.stdout);
    }
    let words = "3 of 3 nodes vote, 3 needed";
    assert!(status.stdout.contains(words), "{}", status.stdout);

    // `list` finds the locks of all primaries
    for place in 0..PRIMARIES {
        let mut names = (0..).map(|number| format!("job-{number}"));
        let job = names.find(|name| home_of(slot_of(&cluster[0], name)) == place);
        let job = ["--every", "1h", &job.unwrap(), "true"];
        assert_eq!(ask("run", &job).code(), 0);
    }
    let list = ask("list", &[]);
    assert_eq!(list.code(), 0, "{}", list.stderr);
    assert_eq!(list.stdout.lines().count(), PRIMARIES, "{}", list.stdout);

    // without --cluster, a primary shows only its own keys
    let ask = |subcommand| outcome(quorlock_on(subcommand, &[cluster[0].url()], &[]));
    let (list, status) = (ask("list"), ask("status"));
    assert!(list.stderr.contains("add --cluster"), "{}", list.stderr);
    assert_eq!(list.code(), 69, "the list is not complete");
    assert!(status.stdout.contains("add --cluster"), "{}", status.stdout);
}

/// A server that has all slots of its cluster.
fn whole_cluster(options: Options) -> Server {
    let options = options
        .with_line("cluster-enabled yes")
        .with_line(format!("cluster-port {}", ports::free()));
    let server = Server::start(&options);
    let mut connection = Connection::to(&server);
    connection.add_slots(0..16_384);
    wait_until("the cluster is up", || {
        let info = connection.call(&["CLUSTER", "INFO"]);
        String::from_utf8_lossy(info.bytes())
            .contains("cluster_state:ok")
            .then_some(())
    });
    server
}

/// Each client would use the cluster that answers first.
#[test]
fn status_fails_if_the_urls_lead_to_different_clusters() {
    let servers = [(); 2].map(|()| whole_cluster(Options::new()));
    let status = |urls: &[String]| outcome(quorlock_on("status", urls, &["--cluster"]));
    let ran = status(&servers.each_ref().map(Server::url));
    assert_eq!(ran.code(), 64, "{} {}", ran.stdout, ran.stderr);
    assert!(ran.stderr.contains("different clusters"), "{}", ran.stderr);
    let other_name = format!("localhost:{}", servers[0].port());
    let down = format!("127.0.0.1:{}", ports::free());
    let ran = status(&[servers[0].url(), other_name, down.clone()]);
    assert_eq!(ran.code(), 0, "{} {}", ran.stdout, ran.stderr);
    assert!(ran.stderr.contains(&down), "{}", ran.stderr);
}

/// The client would refuse this seed, but only later, when it needs the seed.
#[test]
fn status_warns_of_a_seed_that_is_in_no_cluster() {
    let servers = [
        Server::start(&Options::new()),
        whole_cluster(Options::new()),
    ];
    let urls = servers.each_ref().map(Server::url);
    let ran = outcome(quorlock_on("status", &urls, &["--cluster"]));
    assert_eq!(ran.code(), 0, "{} {}", ran.stdout, ran.stderr);
    let warning = format!("{}: it refuses CLUSTER SLOTS", servers[0].address());
    assert!(ran.stderr.contains(&warning), "{}", ran.stderr);
}

/// `unlock`, `list` and `watch` would use only the cluster that answers first, and miss a holder on the other cluster.
#[test]
fn no_lock_is_read_or_removed_if_the_urls_lead_to_different_clusters() {
    let servers = [(); 2].map(|()| whole_cluster(Options::new()));
    let urls = servers.each_ref().map(Server::url);
    for url in &urls {
        let job = ["--cluster", "--every", "1h", "job", "true"];
        assert_eq!(
            outcome(quorlock_on("run", slice::from_ref(url), &job)).code(),
            0
        );
    }
    for command in ["unlock", "list", "watch"] {
        let ran = outcome(quorlock_on(command, &urls, &["--cluster", "job"]));
        assert_eq!((ran.code(), &*ran.stdout), (64, ""), "{}", ran.stderr);
        assert!(ran.stderr.contains("different clusters"), "{}", ran.stderr);
        for server in &servers {
            assert_eq!(keys(server), ["job"], "after {command}");
        }
    }
}

/// Each host would lock on the cluster that answers first.
#[test]
fn run_refuses_urls_that_lead_to_different_clusters() {
    let servers = [(); 3].map(|()| whole_cluster(Options::new()));
    let [one, other, frozen] = servers.each_ref().map(Server::url);
    servers[2].pause();
    let arguments = ["--cluster", "-n", "job", "echo", "ran"];
    let run = |urls: &[String]| outcome(quorlock_on("run", urls, &arguments));
    let hurried = ["--cluster", "--wait=1ms", "job", "true"];
    let ran = outcome(quorlock_on("run", &[one.clone(), other.clone()], &hurried));
    assert_eq!(ran.code(), 64, "{}", ran.stderr);
    let ran = run(&[frozen.clone(), one.clone(), other]);
    assert_eq!((ran.code(), &*ran.stdout), (64, ""), "{}", ran.stderr);
    assert!(ran.stderr.contains("different clusters"), "{}", ran.stderr);
    for server in &servers[..2] {
        let keys = Connection::to(server).call(&["DBSIZE"]);
        assert_eq!(keys.value().as_int(), Some(0), "it has asked for no lock");
    }
    let ran = run(&[frozen, one, format!("localhost:{}", servers[0].port())]);
    assert_eq!((ran.code(), &*ran.stdout), (0, "ran\n"), "{}", ran.stderr);
}

/// These seeds can't answer within the limit of the check that comes before the request.
#[test]
fn run_refuses_distant_urls_that_lead_to_different_clusters() {
    let servers = [(); 2].map(|()| whole_cluster(Options::new()));
    let [one, same, other] = [&servers[0], &servers[0], &servers[1]].map(|server| {
        let proxy = Proxy::start(server.address());
        proxy.switch_both(Link::Delay(Duration::from_millis(150)));
        proxy
    });
    let arguments = ["--cluster", "--wait=4s", "job", "echo", "ran"];
    let run = |seeds: [&Proxy; 2]| outcome(quorlock_on("run", &seeds.map(Proxy::url), &arguments));
    let ran = run([&one, &other]);
    assert_eq!((ran.code(), &*ran.stdout), (64, ""), "{}", ran.stderr);
    assert!(ran.stderr.contains("different clusters"), "{}", ran.stderr);
    for server in &servers {
        assert_eq!(keys(server), [""; 0], "the lock is released");
    }
    let ran = run([&one, &same]);
    assert_eq!((ran.code(), &*ran.stdout), (0, "ran\n"), "{}", ran.stderr);
}

/// The lock is granted while the check asks for the second time, and that takes long.
#[test]
fn a_grant_does_not_end_a_check_that_has_found_different_clusters() {
    let servers = [(); 2].map(|()| whole_cluster(Options::new()));
    let seeds = servers.each_ref().map(|it| Proxy::start(it.address()));
    for seed in &seeds {
        seed.switch_both(Link::Delay(Duration::from_millis(150)));
    }
    Connection::to(&servers[1]).order(&["CONFIG", "RESETSTAT"]);
    let arguments = ["--cluster", "--wait=4s", "job", "echo", "ran"];
    let urls = seeds.each_ref().map(Proxy::url);
    let run = Running::start(quorlock_on("run", &urls, &arguments));
    wait_for_request_for_slots(&servers[1]);
    seeds[1].switch_door(Door::Hold);
    let ran = run.finish();
    assert_eq!((ran.code(), &*ran.stdout), (64, ""), "{}", ran.stderr);
    assert!(ran.stderr.contains("different clusters"), "{}", ran.stderr);
}

fn wait_for_request_for_slots(server: &Server) {
    wait_until("the slots were read", || {
        (calls(server, "cluster|slots") > 0).then_some(())
    });
}

/// No seed answers the second check: one is frozen, and the other one refuses its connection.
#[test]
fn a_frozen_seed_does_not_keep_a_granted_lock_idle_for_long() {
    let _turn = turn::take();
    let [primary, frozen] = [(); 2].map(|()| whole_cluster(Options::new()));
    frozen.pause();
    let mut admin = Connection::to(&primary);
    admin.order(&["CONFIG", "SET", "maxclients", "1"]);
    let urls = [primary.url(), frozen.url()];
    let arguments = ["--cluster", "--wait=4s", "job", "true"];
    let run = Running::start(quorlock_on("run", &urls, &arguments));
    // the two checks and the client
    wait_until("three connections were refused", || {
        let stats = admin.call(&["INFO", "stats"]);
        let stats = String::from_utf8_lossy(stats.bytes()).into_owned();
        let mut lines = stats.lines();
        let refused = lines.find_map(|it| it.strip_prefix("rejected_connections:"))?;
        (refused.parse::<u32>().ok()? >= 3).then_some(())
    });
    admin.order(&["CONFIG", "SET", "maxclients", "10"]);
    let ran = run.finish();
    assert_eq!(ran.code(), 0, "{}", ran.stderr);
    assert!(ran.took < Duration::from_secs(7), "{:?}", ran.took);
}

/// Each region has a cluster, and each host would lock on the near one. The command does not wait for the distant seed.
#[test]
fn run_warns_of_a_distant_url_that_leads_to_another_cluster() {
    let servers = [(); 2].map(|()| whole_cluster(Options::new()));
    let distant = Proxy::start(servers[1].address());
    distant.switch_both(Link::Delay(Duration::from_millis(200)));
    let urls = [servers[0].url(), distant.url()];
    let arguments = ["--cluster", "--quiet", "job", "sleep", "5"];
    let ran = outcome(quorlock_on("run", &urls, &arguments));
    assert_eq!(ran.code(), 0, "{}", ran.stderr);
    assert!(ran.stderr.contains("different clusters"), "{}", ran.stderr);
}

/// The first check of the seeds and the client must not need their connections at the same time.
#[test]
fn run_checks_seeds_that_have_room_for_one_connection() {
    let servers = [(); 2].map(|()| whole_cluster(Options::new()));
    let urls = servers.each_ref().map(Server::url);
    let mut admins = servers.each_ref().map(Connection::to);
    for admin in &mut admins {
        admin.order(&["CONFIG", "SET", "maxclients", "2"]);
    }
    let ran = outcome(quorlock_on("run", &urls, &["--cluster", "job", "true"]));
    assert!(ran.stderr.contains("different clusters"), "{}", ran.stderr);
    for admin in &mut admins {
        let stats = admin.call(&["INFO", "stats"]);
        let stats = String::from_utf8_lossy(stats.bytes());
        assert!(stats.contains("rejected_connections:0"), "{stats}");
    }
}

/// The check asks twice, in case it has met a failover. A seed that is silent the second time is still suspect.
#[test]
fn run_refuses_different_clusters_even_if_one_goes_silent() {
    let servers = [(); 2].map(|()| whole_cluster(Options::new()));
    let urls = servers.each_ref().map(Server::url);
    Connection::to(&servers[1]).order(&["CONFIG", "RESETSTAT"]);
    let ran = thread::scope(|scope| {
        let arguments = ["--cluster", "-n", "job", "echo", "ran"];
        let run = scope.spawn(move || outcome(quorlock_on("run", &urls, &arguments)));
        wait_for_request_for_slots(&servers[1]);
        thread::sleep(Duration::from_millis(50));
        servers[1].pause();
        run.join().unwrap()
    });
    assert_eq!((ran.code(), &*ran.stdout), (64, ""), "{}", ran.stderr);
}

/// The user has forgotten one `s`. The check of the seeds would send the password without TLS.
#[test]
fn run_connects_to_no_seed_if_only_some_use_tls() {
    let plain = TcpListener::bind("127.0.0.1:0").unwrap();
    let urls = [
        format!("rediss://:secret@127.0.0.1:{}", ports::free()),
        format!("redis://:secret@{}", plain.local_addr().unwrap()),
    ];
    let ran = outcome(quorlock_on("run", &urls, &["--cluster", "job", "true"]));
    assert_eq!(ran.code(), 64, "{}", ran.stderr);
    plain.set_nonblocking(true).unwrap();
    plain.accept().unwrap_err();
}

/// Each key is on one of these nodes only, so no lock can get a quorum.
#[test]
fn status_fails_if_the_primaries_of_a_cluster_are_given_as_a_quorum() {
    let _turn = turn::take();
    let cluster = Cluster::start(&Options::new());
    let urls: Vec<_> = cluster[..PRIMARIES].iter().map(Server::url).collect();
    let ran = outcome(quorlock_on("status", &urls, &[]));
    assert_eq!(ran.code(), 69, "{}", ran.stdout);
    assert!(ran.stdout.contains("--cluster"), "{}", ran.stdout);
    // this node has the key, so the lock works
    let home = &urls[home_of(slot_of(&cluster[0], "job"))];
    assert_ne!(home, &urls[home_of(slot_of(&cluster[0], "quorlock:probe"))]);
    for arguments in [&["job"][..], &[]] {
        let ran = outcome(quorlock_on("status", slice::from_ref(home), arguments));
        assert_eq!(ran.code(), 0, "{}", ran.stdout);
    }
}

/// With a long `--wait`, the check would take a second.
#[test]
fn a_short_wait_shortens_the_check_of_the_seeds() {
    let _turn = turn::take();
    let servers = [(); 2].map(|()| Server::start_young(&Options::new()));
    servers.iter().for_each(Server::pause);
    let urls = servers.each_ref().map(Server::url);
    let ran = outcome(quorlock_on(
        "run",
        &urls,
        &["--cluster", "--wait=50ms", "job", "true"],
    ));
    assert_eq!(ran.code(), 69, "{}", ran.stderr);
    assert!(ran.took < Duration::from_secs(1), "{:?}", ran.took);
}

/// Locks work for such a user, because the client follows redirects. But it would miss a failover.
#[test]
fn a_missing_permission_to_read_the_slots_is_named() {
    let server = whole_cluster(Options::new());
    Connection::to(&server).order(&["ACL", "SETUSER", "default", "-cluster|slots"]);
    let ran = outcome(quorlock_on(
        "run",
        &[server.url()],
        &["--cluster", "--json", "-n", "job", "true"],
    ));
    assert_eq!(ran.code(), 0, "{}", ran.stderr);
    let warning = ran.event("warning")["warning"].to_string();
    assert!(warning.contains("+cluster|slots"), "{warning}");
    for command in [&["run", "-n", "job", "true"][..], &["status"], &["list"]] {
        let arguments = [&["--cluster"], &command[1..]].concat();
        let ran = outcome(quorlock_on(command[0], &[server.url()], &arguments));
        assert!(ran.stderr.contains("+cluster|slots"), "{}", ran.stderr);
        assert!(!ran.stderr.contains("are ready"), "{}", ran.stderr);
    }
}

#[test]
fn a_name_may_have_any_braces() {
    let _turn = turn::take();
    let cluster = Cluster::start(&Options::new());
    let seeds = [cluster[0].url()];
    for key in ["{", "}", "{}", "a{}b{c}", "a{b", "a}b{", "{{", "{{}"] {
        for options in [&["--cluster"][..], &["--cluster", "--fair"]] {
            let arguments = [options, &["--wait=5s", key, "--", "true"]].concat();
            let ran = outcome(quorlock_on("run", &seeds, &arguments));
            assert_eq!(ran.code(), 0, "{key}: {}", ran.stderr);
        }
    }
}

#[test]
fn what_a_cluster_cannot_do_is_refused() {
    let nodes = ["redis://127.0.0.1:1".to_owned()];
    let ask = |subcommand, arguments: &[&str]| outcome(quorlock_on(subcommand, &nodes, arguments));
    let strict = ["--cluster", "--restart-check", "strict", "k", "--", "true"];
    let database = [
        "--cluster",
        "--node",
        "redis://127.0.0.1:2/1",
        "k",
        "--",
        "true",
    ];
    let socket = ["--cluster", "--node", "unix:///a", "k", "--", "true"];
    let shard = ["--cluster", "--shard", "a=redis://a", "k", "--", "true"];
    for (told, words) in [
        (ask("run", &strict), "`strict` does not work in a cluster"),
        (
            ask("arm", &["--cluster"]),
            "`strict` does not work in a cluster",
        ),
        (
            ask("run", &database),
            "need the same user, password and database",
        ),
        (
            ask("run", &socket),
            "can't be reached through a Unix socket",
        ),
        (ask("run", &shard), "cannot be used with"),
    ] {
        assert_eq!(told.code(), 64, "{}", told.stderr);
        assert!(told.stderr.contains(words), "{}", told.stderr);
    }
}

#[test]
fn list_finds_a_key_whose_slot_is_moving() {
    let _turn = turn::take();
    let cluster = Cluster::start(&Options::new());
    let seeds = [cluster[0].url()];
    let job = ["--cluster", "--every", "1h", "job", "true"];
    assert_eq!(outcome(quorlock_on("run", &seeds, &job)).code(), 0);
    let slot = slot_of(&cluster[0], "job");
    let (from, to) = (home_of(slot), (home_of(slot) + 1) % PRIMARIES);
    cluster.move_slot(slot, [from, to], || {
        let port = cluster[to].port().to_string();
        Connection::to(&cluster[from]).order(&["MIGRATE", "127.0.0.1", &port, "job", "0", "5000"]);
        let list = outcome(quorlock_on("list", &seeds, &["--cluster"]));
        assert!(list.stdout.contains("`job`: done"), "{}", list.stdout);
        let mut importer = Connection::to(&cluster[to]);
        importer.order(&["ACL", "SETUSER", "default", "-asking"]);
        let list = outcome(quorlock_on("list", &seeds, &["--cluster"]));
        assert_eq!(list.code(), 69, "{}", list.stderr);
        assert!(list.stderr.contains("'asking'"), "{}", list.stderr);
    });
}

/// The new primary has no slot yet, so the client learns of it only by `ASK`.
#[test]
fn status_follows_a_key_to_a_new_primary() {
    let _turn = turn::take();
    let cluster = Cluster::start(&Options::new());
    let new = Server::start_young(&Options::new().with_line("cluster-enabled yes"));
    let slot = slot_of(&cluster[0], "job");
    let old = &cluster[home_of(slot)];
    let [mut from, mut to] = [old, &new].map(Connection::to);
    to.order(&["CLUSTER", "MEET", "127.0.0.1", &old.port().to_string()]);
    let [old_id, new_id] = [old, &new].map(node_id);
    wait_until("the new node to join", || {
        let has = |node: &mut Connection, command, text: &str| {
            let answer = node.call(&["CLUSTER", command]);
            answer.value().as_str().unwrap().contains(text)
        };
        (has(&mut from, "NODES", &new_id) && has(&mut to, "INFO", "cluster_state:ok")).then_some(())
    });
    let slot = slot.to_string();
    to.order(&["CLUSTER", "SETSLOT", &slot, "IMPORTING", &old_id]);
    from.order(&["CLUSTER", "SETSLOT", &slot, "MIGRATING", &new_id]);
    let asked = outcome(quorlock_on("status", &[old.url()], &["--cluster", "job"]));
    assert!(asked.stdout.contains("of 1 nodes vote"), "{}", asked.stdout);
    assert!(asked.stdout.contains(&new.address().to_string()));
}

/// Only the old primary knows that the slot moves, so the two nodes redirect to each other.
#[test]
fn status_and_unlock_fail_if_no_node_serves_the_key() {
    let _turn = turn::take();
    let cluster = Cluster::start(&Options::new());
    let slot = slot_of(&cluster[0], "job");
    let (from, to) = (home_of(slot), (home_of(slot) + 1) % PRIMARIES);
    let (slot, id) = (slot.to_string(), node_id(&cluster[to]));
    Connection::to(&cluster[from]).order(&["CLUSTER", "SETSLOT", &slot, "MIGRATING", &id]);
    let seeds = [cluster[0].url()];
    for command in ["status", "unlock"] {
        let asked = outcome(quorlock_on(command, &seeds, &["--cluster", "job"]));
        assert_eq!(asked.code(), 69, "{command}: {}", asked.stdout);
        assert!(asked.stdout.contains("is moving"), "{}", asked.stdout);
        assert!(!asked.stderr.contains("--wait"), "{}", asked.stderr);
    }
}

/// A node that lacks the primary of some slot refuses all keys, but still serves commands without one.
#[test]
fn status_and_list_notice_that_the_cluster_is_down() {
    let _turn = turn::take();
    let node = Server::start(&Options::new().with_line("cluster-enabled yes"));
    Connection::to(&node).add_slots(1..16_384);
    // a user for monitoring may lack the permission to write
    for right in ["+set", "-set", "-cluster|info"] {
        Connection::to(&node).order(&["ACL", "SETUSER", "default", right]);
        let asked = outcome(quorlock_on("status", &[node.url()], &["--cluster"]));
        assert!(asked.stdout.contains("CLUSTERDOWN"), "{}", asked.stdout);
        let list = outcome(quorlock_on("list", &[node.url()], &["--cluster"]));
        assert!(list.stderr.contains("CLUSTERDOWN"), "{}", list.stderr);
    }
}

/// Such a node may be an old primary, while its successor has the lock.
#[test]
fn list_and_unlock_do_not_believe_a_node_that_serves_reads_while_its_cluster_is_down() {
    let _turn = turn::take();
    let options = Options::new().with_line("cluster-allow-reads-when-down yes");
    let node = whole_cluster(options);
    // it has lost its replicas too, and that error comes first for a write
    Connection::to(&node).order(&["CONFIG", "SET", "min-replicas-to-write", "1"]);
    // the client keeps the slot of `job`
    Connection::to(&node).order(&["CLUSTER", "DELSLOTS", "0"]);
    wait_until("the cluster is down", || {
        let info = Connection::to(&node).call(&["CLUSTER", "INFO"]);
        format!("{info:?}").find("cluster_state:fail")
    });
    for (command, arguments) in [
        ("list", &["--cluster"][..]),
        ("unlock", &["--cluster", "job"]),
    ] {
        let asked = outcome(quorlock_on(command, &[node.url()], arguments));
        assert_eq!(asked.code(), 69, "{command}: {}", asked.stderr);
        assert!(asked.stderr.contains("cluster is down"), "{}", asked.stderr);
    }
}

/// The check needs a second connection, and the node has room for only one.
#[test]
fn unlock_warns_if_it_can_not_check_whether_the_cluster_is_down() {
    let _turn = turn::take();
    let node = whole_cluster(Options::new());
    let mut admin = Connection::to(&node);
    let unlock = || outcome(quorlock_on("unlock", &[node.url()], &["--cluster", "job"]));
    assert_eq!(unlock().stderr, "quorlock: the lock was free already\n");
    admin.order(&["CONFIG", "SET", "maxclients", "2"]);
    let told = unlock();
    assert_eq!(told.code(), 0, "{}", told.stderr);
    assert!(told.stderr.contains("cluster is down"), "{}", told.stderr);
}

/// Such a seed may have given the client an old map of slots, even if it is no primary itself.
#[test]
fn list_notices_a_seed_that_is_cut_off() {
    let _turn = turn::take();
    let primary = whole_cluster(Options::new());
    let seed = Server::start(&Options::new().with_line("cluster-enabled yes"));
    let mut connection = Connection::to(&seed);
    connection.add_slots(1..16_384);
    // the seed refuses to show its map, so the client gets the map from the primary
    connection.order(&["ACL", "SETUSER", "default", "-cluster|slots"]);
    let seeds = [primary.url(), seed.url()];
    let list = outcome(quorlock_on("list", &seeds, &["--cluster"]));
    assert_eq!(list.code(), 69, "{}", list.stderr);
    assert!(list.stderr.contains("CLUSTERDOWN"), "{}", list.stderr);
}

/// A node that has left its cluster says that the cluster is down.
#[test]
fn status_and_list_ignore_a_seed_that_knows_no_slots() {
    let _turn = turn::take();
    let primary = whole_cluster(Options::new());
    let seed = Server::start(&Options::new().with_line("cluster-enabled yes"));
    // the second handshake ends while the first map is on its way, so the client keeps both seeds for a while
    let far = [(&primary, 60), (&seed, 75)].map(|(server, delay)| {
        let proxy = Proxy::start(server.address());
        proxy.switch_both(Link::Delay(Duration::from_millis(delay)));
        proxy
    });
    for seeds in [[seed.url(), primary.url()], far.each_ref().map(Proxy::url)] {
        let ask = |command| outcome(quorlock_on(command, &seeds, &["--cluster", "-w5"]));
        let (status, list) = (ask("status"), ask("list"));
        assert!(
            status.stdout.contains("1 of 1 nodes vote"),
            "{}",
            status.stdout
        );
        assert_eq!(list.code(), 0, "{}", list.stderr);
    }
    let alone = outcome(quorlock_on("list", &[seed.url()], &["--cluster"]));
    assert_eq!(alone.code(), 69, "{}", alone.stderr);
}

/// `list` reads the key `quorlock:probe` to see whether the cluster is down.
#[test]
fn list_goes_on_if_the_slot_of_its_probe_has_no_primary() {
    let _turn = turn::take();
    let node = whole_cluster(Options::new().with_line("cluster-require-full-coverage no"));
    let job = ["--cluster", "--every", "1h", "job", "true"];
    assert_eq!(outcome(quorlock_on("run", &[node.url()], &job)).code(), 0);
    let slot = slot_of(&node, "quorlock:probe").to_string();
    Connection::to(&node).order(&["CLUSTER", "DELSLOTS", &slot]);
    let list = outcome(quorlock_on("list", &[node.url()], &["--cluster"]));
    assert!(list.stdout.contains("`job`: done"), "{}", list.stderr);
    // a primary that the client does not know may have more locks
    assert_eq!(list.code(), 69, "{}", list.stderr);
    assert!(list.stderr.contains("may be incomplete"), "{}", list.stderr);
}

/// `list` scans only the primaries that it knows at the start. The test delays that scan until the client has a whole map.
#[test]
fn list_may_be_incomplete_if_a_slot_gets_its_primary_during_the_scan() {
    let source = r#"
        #define _GNU_SOURCE
        #include <fcntl.h>
        #include <string.h>
        #include <sys/socket.h>
        #include <unistd.h>

        ssize_t send(int socket, const void *bytes, size_t length, int flags) {
            if (memmem(bytes, length, "SCAN", 4) && open("scanning", O_CREAT | O_EXCL, 0600) >= 0) sleep(2);
            return sendto(socket, bytes, length, flags, 0, 0);
        }"#;
    let (_turn, marks) = (turn::take(), Marks::new());
    let node = whole_cluster(Options::new().with_line("cluster-require-full-coverage no"));
    Connection::to(&node).order(&["CLUSTER", "DELSLOTS", "0"]);
    let mut list = quorlock_on("list", &[node.url()], &["--cluster", "--wait", "12s"]);
    list.env("LD_PRELOAD", preload(&marks, source));
    list.current_dir(marks.directory());
    let list = Running::start(list);
    marks.wait_for("scanning");
    Connection::to(&node).order(&["CLUSTER", "ADDSLOTS", "0"]);
    let list = list.finish();
    assert_eq!(list.code(), 69, "{}", list.stderr);
    let why = "trusted: the primary of some hash slots is not known";
    assert!(list.stderr.contains(why), "{}", list.stderr);
}

/// A node in Docker may announce an unreachable address.
/// A command that started under a lock from the seed would be killed, because no renewal reaches the primary.
#[test]
fn no_command_starts_if_the_announced_address_can_not_be_reached() {
    let server =
        whole_cluster(Options::new().with_line(format!("cluster-announce-port {}", ports::free())));
    let arguments = ["--cluster", "-w", "2s", "job", "echo", "started"];
    let ran = outcome(quorlock_on("run", &[server.url()], &arguments));
    assert_eq!((ran.code(), &*ran.stdout), (69, ""), "{}", ran.stderr);
    // the client goes back to the seed again and again, but reports each problem once
    let reports = ran.stderr.lines().filter(|it| it.contains(": node "));
    assert_eq!(reports.count(), 1, "{}", ran.stderr);
}

#[test]
fn status_of_a_cluster_that_refuses_connections_blames_neither_the_wait_nor_the_quorum() {
    let _turn = turn::take();
    let seed = format!("redis://127.0.0.1:{}", ports::free());
    let told = outcome(quorlock_on("status", &[seed], &["--cluster"]));
    assert_eq!((told.code(), told.stderr.as_str()), (69, ""));
    let summary = "0 of 1 nodes vote, and the primary of some hash slots is not known\n";
    assert!(told.stdout.ends_with(summary), "{}", told.stdout);
}
