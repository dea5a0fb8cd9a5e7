//! Tests limits of configurations, and texts for users.

use core::time::Duration;

use quorlock_core::{
    Backoff, ClusterConfig, Config, ConfigError, Credentials, Endpoint, Fairness, Fencing, Limits,
    MAX_NODES, NodeConfig, Quorum, Ttl,
    commands::RunId,
    event::{NodeVerdict, Warning},
};

use crate::support::wire::Wire;
use crate::support::{config, node, nodes};

#[test]
fn the_number_of_nodes_is_limited() {
    assert_eq!(config(0).votes_needed(), Err(ConfigError::NoNodes));
    assert_eq!(config(1).votes_needed(), Ok(1));
    assert_eq!(config(MAX_NODES).votes_needed(), Ok(MAX_NODES / 2 + 1));
    let nodes = MAX_NODES + 1;
    let refused = Err(ConfigError::TooManyNodes { nodes });
    assert_eq!(config(nodes).votes_needed(), refused);
}

#[test]
fn a_node_can_not_be_listed_twice() {
    for twin in 1..3 {
        let mut config = config(3);
        config.nodes.get_mut(twin).unwrap().name = "n0".into();
        let refused = Err(ConfigError::DuplicateNode { name: "n0".into() });
        assert_eq!(config.votes_needed(), refused);
    }
}

#[test]
fn room_for_an_acquire_and_its_release() {
    for (in_flight, locks, enough) in [(4, 1, true), (3, 1, false), (4, 0, false), (5, 2, true)] {
        let config = Config {
            limits: Limits {
                in_flight,
                locks,
                ..Limits::DEFAULT
            },
            ..config(1)
        };
        let found = config.votes_needed();
        let expected = if enough {
            Ok(1)
        } else {
            Err(ConfigError::LimitTooSmall)
        };
        assert_eq!(found, expected, "{in_flight} {locks}");
    }
}

#[test]
fn a_timeout_of_zero_is_refused() {
    let [mut connect, mut round] = [config(1), config(1)];
    connect.timing.connect_timeout = Duration::ZERO;
    round.timing.round_timeout = Duration::ZERO;
    for config in [connect, round] {
        assert_eq!(config.votes_needed(), Err(ConfigError::ZeroTimeout));
    }
}

/// A server refuses such a name in each handshake, with an error that looks temporary.
#[test]
fn a_client_name_that_servers_refuse_is_refused() {
    for name in ["my app", "caf\u{e9}", "a\n"].map(String::from) {
        let mut config = config(3);
        config.nodes[2].client_name = Some(name.clone());
        let error = Err(ConfigError::ClientName { name });
        assert_eq!(config.votes_needed(), error);
        let mut cluster = ClusterConfig::new([Endpoint::new("seed", 1)]);
        cluster.node = config.nodes.remove(2);
        (config.nodes, config.cluster) = (Vec::new(), Some(cluster));
        assert_eq!(config.votes_needed(), error);
    }
}

#[test]
fn fencing_needs_a_longest_lease_of_10_ms() {
    for (fencing, millis, expected) in [
        (Fencing::On, 9, Err(ConfigError::MaxTtlTooShort)),
        (Fencing::On, 10, Ok(1)),
        (Fencing::Off, 9, Ok(1)),
    ] {
        let mut config = config(1);
        (config.fencing, config.max_ttl) = (fencing, Ttl::from_millis(millis));
        assert_eq!(config.votes_needed(), expected);
    }
}

#[test]
fn a_place_in_a_fair_queue_must_not_be_too_short() {
    let place_ttl = Duration::from_millis(1);
    let config = Config {
        fairness: Fairness::Queue { place_ttl },
        ..config(1)
    };
    assert_eq!(
        config.votes_needed(),
        Err(ConfigError::PlaceTooShort { place_ttl })
    );
}

#[test]
fn a_quorum_that_its_nodes_can_reach() {
    let quorum = Quorum::Votes(4);
    let config = Config {
        quorum,
        ..config(3)
    };
    let refused = Err(ConfigError::Quorum { quorum, nodes: 3 });
    assert_eq!(config.votes_needed(), refused);
}

#[test]
fn a_printed_node_hides_its_password() {
    let node = NodeConfig {
        accept_eviction: true,
        client_name: Some("billing".into()),
        credentials: Some(Credentials {
            username: Some("worker".into()),
            password: "secret".into(),
        }),
        database: 7,
        ..NodeConfig::new("paris")
    };
    let text = format!("{node:?}");
    for part in ["paris", "7", "true", "billing", "worker", "***"] {
        assert!(text.contains(part), "{part}: {text}");
    }
    assert!(!text.contains("secret"), "{text}");
}

#[test]
fn pauses_double_up_to_the_longest() {
    let backoff = Backoff {
        first: Duration::from_millis(10),
        longest: Duration::from_millis(100),
    };
    let pauses = [0, 1, 2, 3, 4, 5, 40, u32::MAX].map(|failures| backoff.pause(failures));
    let expected = [10, 10, 20, 40, 80, 100, 100, 100].map(Duration::from_millis);
    assert_eq!(pauses, expected);
}

#[test]
fn a_pause_lasts_at_least_a_millisecond() {
    let backoff = Backoff {
        first: Duration::ZERO,
        longest: Duration::ZERO,
    };
    assert_eq!(backoff.pause(1), Duration::from_millis(1));
}

#[test]
fn pauses_grow_from_a_first_one_of_zero() {
    let backoff = Backoff {
        first: Duration::ZERO,
        longest: Duration::from_millis(500),
    };
    let pauses = [1, 2, 3, u32::MAX].map(|failures| backoff.pause(failures).as_millis());
    assert_eq!(pauses, [1, 2, 4, 500]);
}

#[test]
fn a_line_of_an_answer_has_at_most_64_kib() {
    for (length, broken) in [(65_536, false), (65_537, true)] {
        let mut wire = Wire::ready(config(1));
        wire.acquire();
        wire.sent();
        wire.receive(&format!("-ERR {}\r\n", "x".repeat(length - "ERR ".len())));
        assert_eq!(
            wire.client.problem(wire.now, node(0)).is_some(),
            broken,
            "{length}"
        );
    }
}

#[test]
fn texts_of_node_verdicts() {
    let verdicts = [
        NodeVerdict::HeldByOther,
        NodeVerdict::Missing,
        NodeVerdict::NeverAsked,
        NodeVerdict::Released,
        NodeVerdict::Unknown,
    ];
    let texts = verdicts.map(|verdict| verdict.to_string());
    assert_eq!(
        texts,
        [
            "held by another owner",
            "gone",
            "never asked",
            "released",
            "unknown"
        ]
    );
}

#[test]
fn a_warning_names_the_missing_command() {
    assert!(
        Warning::CannotKill
            .to_string()
            .starts_with("INFO or CLIENT KILL")
    );
}

#[test]
fn a_run_id_in_letters() {
    let id = "a0".repeat(20);
    let run_id = RunId::new(id.as_bytes()).unwrap();
    assert_eq!(format!("{run_id:?}"), format!("RunId({id})"));
}

#[test]
fn a_node_is_named_by_its_number() {
    assert_eq!(node(3).to_string(), "node 3");
    assert_eq!(format!("{:?}", nodes(&[2, 0])), "{0, 2}");
}

#[test]
fn a_map_has_room_whatever_the_limits_for_locks() {
    for (elements, frame) in [(1, 1), (1 << 20, 1 << 30)] {
        let mut config = config(1);
        (config.limits.decoder.elements, config.limits.decoder.frame) = (elements, frame);
        assert_eq!(config.decode_limits(), config.limits.decoder);
        config.cluster = Some(ClusterConfig::new([Endpoint::new("seed", 1)]));
        let widened = config.decode_limits();
        assert_eq!(widened.elements, elements.max(524_288));
        assert_eq!(widened.frame, frame.max(8_388_608));
        assert_eq!(widened.depth, config.limits.decoder.depth);
    }
}
