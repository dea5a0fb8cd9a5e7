//! Kinds of random plans, and the plan that a seed gives in each of them.

use core::time::Duration;

use fastrand::Rng;
use quorlock_core::{Fairness, Limits, Quorum, Replication, RestartCheck};

use super::invariant::Invariant;
use super::plan::{
    Clock, Ending, Fate, Fault, FaultKind, Finish, Members, Memory, Network, Operation, Plan,
    Replicas, Settings, Way, Weather, Writes,
};

/// A kind of plans.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Profile {
    /// The clocks of nodes jump. The restart check misses some jumps forward, such as one before a client connects.
    ClockJumps,
    /// As `Safe`, on a Redis Cluster whose slots move and whose replicas take over. A grant counts only if the replica has the
    /// lock.
    Cluster,
    /// As `Cluster`, but clients do not wait for replicas.
    ClusterUnheard,
    /// As `Tickets`, but many applications share each client and ask at the same time, for up to 40 keys. Clients handle many
    /// calls and replies before they poll, as the driver does under load. Their sockets fill up, and they close while the faults
    /// go on.
    Crowded,
    /// Replicas lag and replace their nodes. A grant counts only if enough replicas have the lock.
    Failovers,
    /// As `Failovers`, but clients do not wait for replicas.
    FailoversUnheard,
    /// As `Safe`, but nodes serve waiters in the order in which they came.
    Fair,
    /// One of `Cluster`, `Failovers`, `Safe` and `Strict`, with features that these keep apart: fair queues, two keys in one hash
    /// slot, and failovers with a restart check. Nodes also lose their scripts and get commands twice, and their clocks jump back.
    /// With an even seed, applications also pass locks to each other, and mark jobs as done.
    Mixed,
    /// Clocks run up to a fifth too fast or too slowly, and clients allow for no drift.
    NoDriftAllowance,
    /// One of the profiles in which all invariants hold, but nodes forbid commands as managed services do, and
    /// answer some requests with errors. Connections break while a request is on its way. Clients have small limits, and
    /// change the length of their leases.
    Restricted,
    /// The defaults. Clients and nodes crash or are paused, connections break, and links hold messages back.
    Safe,
    /// Restart check `strict`. Nodes are flushed as well.
    Strict,
    /// As `Restricted`, but applications also pass locks to each other, and mark jobs as done.
    Tickets,
    /// The storage does not compare tokens.
    Unfenced,
    /// No restart check: nodes lose their memory and vote at once.
    Unguarded,
}

/// Nodes of a cluster that have slots at the start.
const PRIMARIES: usize = 3;

/// The replica of each node of a cluster.
const REPLICA: Replicas = Replicas {
    each: 1,
    lag: Duration::from_millis(10),
};

/// How long a primary of a cluster waits for its replica.
const HEARD_WITHIN: Duration = Duration::from_millis(100);

/// How long a place in a queue lasts. Most leases are longer.
const PLACE: Duration = Duration::from_millis(200);

/// A key in the hash slot of key 0.
const SLOT_MATE: usize = 4;

/// The end of operations and faults in a random plan.
const QUIET: Duration = Duration::from_secs(8);

impl Profile {
    /// All profiles.
    pub const ALL: [Self; 15] = [
        Self::ClockJumps,
        Self::Cluster,
        Self::ClusterUnheard,
        Self::Crowded,
        Self::Failovers,
        Self::FailoversUnheard,
        Self::Fair,
        Self::Mixed,
        Self::NoDriftAllowance,
        Self::Restricted,
        Self::Safe,
        Self::Strict,
        Self::Tickets,
        Self::Unfenced,
        Self::Unguarded,
    ];

    /// The name on the command line.
    #[must_use]
    pub const fn name(self) -> &'static str {
        match self {
            Self::ClockJumps => "clock-jumps",
            Self::Cluster => "cluster",
            Self::ClusterUnheard => "cluster-unheard",
            Self::Crowded => "crowded",
            Self::Failovers => "failovers",
            Self::FailoversUnheard => "failovers-unheard",
            Self::Fair => "fair",
            Self::Mixed => "mixed",
            Self::NoDriftAllowance => "no-drift-allowance",
            Self::Restricted => "restricted",
            Self::Safe => "safe",
            Self::Strict => "strict",
            Self::Tickets => "tickets",
            Self::Unfenced => "unfenced",
            Self::Unguarded => "unguarded",
        }
    }

    /// The invariants that many seeds violate because a protection is off.
    #[must_use]
    pub const fn breaks(self) -> &'static [Invariant] {
        match self {
            Self::Cluster
            | Self::Crowded
            | Self::Failovers
            | Self::Fair
            | Self::Mixed
            | Self::Restricted
            | Self::Safe
            | Self::Strict
            | Self::Tickets => &[],
            Self::Unfenced => &[Invariant::NoStaleWrite],
            // tokens also fall if a replica has not received the counter
            Self::ClusterUnheard => &[Invariant::OneHolder, Invariant::TokensRise],
            Self::FailoversUnheard | Self::NoDriftAllowance | Self::Unguarded => {
                &[Invariant::OneHolder]
            }
            // after a jump forward, a young server also seems old
            Self::ClockJumps => &[
                Invariant::OneHolder,
                Invariant::TokensRise,
                Invariant::ForgettersSilent,
            ],
        }
    }

    /// The plan that a seed gives.
    #[must_use]
    pub fn plan(self, seed: u64) -> Plan {
        if self == Self::Crowded {
            return crowded(seed);
        }
        if self == Self::Mixed {
            return mixed(seed);
        }
        if self == Self::Restricted {
            return restricted(seed);
        }
        if self == Self::Tickets {
            return with_tickets(restricted(seed));
        }
        let mut random = Rng::with_seed(seed);
        let nodes = *pick(&mut random, &[1, 2, 3, 3, 3, 4, 5, 5, 5, 5, 5, 5]);
        let nodes = if self.is_cluster() {
            random.usize(PRIMARIES..=PRIMARIES + 2)
        } else {
            nodes
        };
        let clients = random.usize(2..=4);
        let mut settings = self.settings(&mut random);
        let replicas = self.replicas(seed, &mut settings);
        let network = Network::Varying(*pick(&mut random, &WEATHERS));
        let mut operations: Vec<Operation> = (0..clients)
            .flat_map(|client| operations(&mut random, &settings, client))
            .collect();
        if settings.has_pairs() {
            pair(&mut Rng::with_seed(!seed), &mut operations);
        }
        let mut faults = faults(self, &mut random, &settings, clients, nodes, QUIET);
        if self.is_replicated() {
            faults.extend(failovers(!seed, nodes, QUIET));
        }
        Plan {
            seed,
            settings,
            client_clocks: (0..clients).map(|_| self.clock(&mut random, 0)).collect(),
            node_clocks: (0..nodes)
                .map(|_| self.clock(&mut random, 40_000))
                .collect(),
            replicas,
            network,
            operations,
            faults,
            ending: Ending::Quiet { after: QUIET },
        }
    }

    const fn is_replicated(self) -> bool {
        matches!(self, Self::Failovers | Self::FailoversUnheard)
    }

    const fn is_cluster(self) -> bool {
        matches!(self, Self::Cluster | Self::ClusterUnheard)
    }

    fn settings(self, random: &mut Rng) -> Settings {
        let restart_check = match self {
            Self::Strict => RestartCheck::Strict,
            // a restart check would miss a failover, because the replica's process is old, and would exclude nodes whose clocks
            // drift much
            Self::Failovers | Self::FailoversUnheard | Self::NoDriftAllowance | Self::Unguarded => {
                RestartCheck::Off
            }
            // nodes keep their memory, so no restart check is needed
            Self::Cluster | Self::Fair | Self::Safe if random.u8(0..5) == 0 => RestartCheck::Off,
            Self::ClockJumps
            | Self::Cluster
            | Self::ClusterUnheard
            | Self::Crowded
            | Self::Fair
            | Self::Mixed
            | Self::Restricted
            | Self::Safe
            | Self::Tickets
            | Self::Unfenced => RestartCheck::Uptime,
        };
        let (ppm, margin) = Settings::DEFAULT.drift;
        Settings {
            keys: random.usize(1..=2),
            restart_check,
            cluster: self.is_cluster().then_some(PRIMARIES),
            tokens: self == Self::Unfenced || random.u8(0..6) > 0,
            replication: (self == Self::Cluster).then(|| Replication {
                timeout: HEARD_WITHIN,
                ..Replication::new(1)
            }),
            fairness: if self == Self::Fair {
                Fairness::Queue { place_ttl: PLACE }
            } else {
                Fairness::Off
            },
            fenced: self != Self::Unfenced,
            drift: (
                if self == Self::NoDriftAllowance {
                    0
                } else {
                    ppm
                },
                margin,
            ),
            ..Settings::DEFAULT
        }
    }

    /// The replicas, and how many of them clients wait for. The replica with the most data replaces its node, so it has
    /// everything that was confirmed.
    fn replicas(self, seed: u64, settings: &mut Settings) -> Replicas {
        if self.is_cluster() {
            return REPLICA;
        }
        if !self.is_replicated() {
            return Replicas::NONE;
        }
        let mut random = Rng::with_seed(seed.rotate_left(32));
        let each = random.u8(1..=2);
        let lag = Duration::from_millis(*pick(&mut random, &[1, 10, 40]));
        if self == Self::Failovers {
            settings.replication = Some(Replication {
                // one way there and back, without faults
                timeout: lag * 2 + millis(&mut random, 5..80),
                ..Replication::new(random.u8(1..=each))
            });
        }
        Replicas { each, lag }
    }

    /// A clock within the drift that clients allow for: 0.8 % between the fastest and the slowest clock.
    fn clock(self, random: &mut Rng, ahead: i64) -> Clock {
        let rate = if self == Self::NoDriftAllowance {
            200_000
        } else {
            4_000
        };
        Clock {
            rate_ppm: random.i64(-rate..=rate),
            ahead_us: random.i64(-ahead..=ahead),
            step: None,
        }
    }
}

/// A plan of [`Profile::Mixed`].
fn mixed(seed: u64) -> Plan {
    use Profile::{Cluster, Failovers, Safe, Strict};
    let mut random = Rng::with_seed(seed.rotate_left(24));
    let base = *pick(&mut random, &[Cluster, Failovers, Safe, Strict]);
    let mut plan = base.plan(seed);
    let settings = &mut plan.settings;
    if base == Failovers {
        settings.restart_check = *pick(&mut random, &[RestartCheck::Uptime, RestartCheck::Strict]);
    }
    if random.bool() {
        settings.fairness = Fairness::Queue { place_ttl: PLACE };
        for operation in &mut plan.operations {
            operation.with = None;
        }
    } else if base == Cluster {
        settings.keys = SLOT_MATE + 1;
        for operation in &mut plan.operations {
            if operation.key == 0 && random.bool() {
                operation.with = Some(SLOT_MATE);
            }
        }
    }
    let mut swarm = Swarm::of_nodes(random.fork(), plan.node_clocks.len(), QUIET);
    swarm.add_half_of(&[(true, 4, Swarm::forget_scripts), (true, 4, Swarm::repeat)]);
    plan.faults.extend(swarm.faults);
    if random.bool() {
        // All clocks jump, one after the other, because a node that stays far behind refuses all tokens. After a larger jump, tokens
        // may fall if counters are lost.
        let by_us = -random.i64(1..600_000);
        for node in 0..plan.node_clocks.len() {
            let (at, kind) = (
                millis(&mut random, 1..6_000),
                FaultKind::ClockJump { node, by_us },
            );
            plan.faults.push(Fault { at, kind });
        }
    }
    if seed.is_multiple_of(2) {
        with_tickets(plan)
    } else {
        plan
    }
}

/// What nodes forbid in [`Profile::Restricted`].
const FORBIDDEN: [&[&str]; 7] = [
    &["client|kill"],
    &["client|kill", "script|load"],
    // clients speak RESP2, and get no messages
    &["hello"],
    &["hello", "client|id", "client|kill"],
    &["subscribe", "ssubscribe"],
    &["publish", "spublish"],
    &["script|load"],
];

/// A plan of another profile, in which all or some nodes forbid commands.
fn restricted(seed: u64) -> Plan {
    use Profile::{Cluster, Failovers, Fair, Safe, Strict};
    let mut random = Rng::with_seed(seed.rotate_left(16));
    let mut plan = pick(&mut random, &[Cluster, Failovers, Fair, Safe, Safe, Strict]).plan(seed);
    let nodes = [Members::ALL, Members(random.u64(..))];
    plan.settings.forbidden = (*pick(&mut random, &nodes), *pick(&mut random, &FORBIDDEN));
    // without `CLIENT KILL`, the commands of a broken connection matter
    if let Network::Varying(weather) = &mut plan.network {
        weather.break_one_in = *pick(&mut random, &[0, 10, 50]);
        weather.error_one_in = *pick(&mut random, &[0, 10, 50]);
    }
    let settings = &mut plan.settings;
    let usual = settings.limits.in_flight;
    settings.limits.in_flight = *pick(&mut random, &[4, 10, usual, usual]);
    settings.limits.channels = *pick(&mut random, &[1, 100, 100]);
    if settings.cluster.is_none() && random.u8(..6) == 0 {
        settings.quorum = Quorum::All;
    }
    for operation in &mut plan.operations {
        if random.u8(..4) == 0 {
            operation.extend_after = Some(millis(&mut random, 5..300));
            operation.varies_lease = true;
        }
    }
    plan
}

/// Changes half of the locks: each of them is detached, or ends as a job that is done.
fn with_tickets(mut plan: Plan) -> Plan {
    let mut random = Rng::with_seed(plan.seed.rotate_left(48));
    for operation in &mut plan.operations {
        if random.bool() {
            operation.finish = *pick(&mut random, &[Finish::Detach, Finish::Detach, Finish::Done]);
        }
    }
    plan
}

/// A plan of [`Profile::Tickets`], in which some operations come together with many similar ones.
fn crowded(seed: u64) -> Plan {
    let mut random = Rng::with_seed(seed.rotate_left(8));
    let mut plan = with_tickets(restricted(seed));
    let settings = &mut plan.settings;
    settings.keys = *pick(&mut random, &[3, 8, 8, 40]);
    settings.busy = Some(Duration::from_micros(*pick(&mut random, &[0, 500, 20_000])));
    settings.socket = *pick(&mut random, &[300, 3_000, usize::MAX]);
    // with few handovers, waiters for several keys reserve their latches most of the time
    settings.max_handovers = seed.is_multiple_of(3).then_some((seed % 2) as u32);
    // commands are joined only if nodes take plain ones, and if many of them succeed
    if let (true, Network::Varying(weather)) = (random.bool(), &mut plan.network) {
        (settings.forbidden, settings.limits) = (Settings::DEFAULT.forbidden, Limits::DEFAULT);
        (weather.break_one_in, weather.error_one_in) = (0, 0);
    }
    for client in 0..plan.client_clocks.len() {
        let within = *pick(&mut random, &[0, 20, 1_500]);
        plan.faults.push(Fault {
            at: millis(&mut random, 1..6_000),
            kind: FaultKind::ClientClose {
                client,
                within: millis(&mut random, 0..within + 1),
            },
        });
    }
    for model in plan.operations.clone() {
        let count = *pick(&mut random, &[0, 0, 0, 0, 0, 2, 5, settings.keys]);
        for _ in 0..count {
            let key = random.usize(..settings.keys);
            let other = random.usize(..settings.keys);
            plan.operations.push(Operation {
                key,
                with: model.with.and(Some(other)).filter(|_| other != key),
                ..model
            });
        }
    }
    plan
}

/// A quiet, a usual and a bad network.
const WEATHERS: [Weather; 3] = [
    Weather {
        usual: Duration::from_micros(300),
        slow_one_in: 0,
        longest: Duration::from_micros(300),
        cut_one_in: 0,
        break_one_in: 0,
        error_one_in: 0,
    },
    Weather {
        usual: Duration::from_millis(1),
        slow_one_in: 20,
        longest: Duration::from_millis(200),
        cut_one_in: 5,
        break_one_in: 0,
        error_one_in: 0,
    },
    Weather {
        usual: Duration::from_millis(20),
        slow_one_in: 8,
        longest: Duration::from_millis(1_500),
        cut_one_in: 2,
        break_one_in: 0,
        error_one_in: 0,
    },
];

/// The operations of one client until the faults end.
fn operations(random: &mut Rng, settings: &Settings, client: usize) -> Vec<Operation> {
    let busy = *pick(random, &[100, 400, 1_500]);
    let writes = settings.tokens && random.bool();
    let thinking = *pick(random, &[1, 100, 1_500]);
    let mut found = Vec::new();
    let mut at = Duration::ZERO;
    loop {
        at += millis(random, 1..busy);
        if at >= QUIET {
            return found;
        }
        let ttl = millis(random, 60..1_000);
        let auto_extend = random.u8(0..5) < 3;
        let (one, two, three) = (random.bool(), random.u8(0..8), random.u8(0..4));
        found.push(Operation {
            at,
            client,
            key: random.usize(0..settings.keys),
            with: None,
            adopts: None,
            varies_lease: false,
            ttl,
            patience: one.then(|| millis(random, 1..900)),
            give_up: (two == 0).then(|| millis(random, 1..300)),
            auto_extend,
            extend_after: (!auto_extend && three == 0).then(|| millis(random, 10..800)),
            hold: millis(random, 1..1_200),
            writes: writes.then(|| Writes {
                every: millis(random, 5..300),
                thinking: millis(random, 0..thinking),
            }),
            finish: *pick(
                random,
                &[
                    Finish::Release,
                    Finish::Release,
                    Finish::Release,
                    Finish::Cancel,
                    Finish::Keep,
                ],
            ),
        });
        at += millis(random, 1..busy);
    }
}

/// Turns some of the operations into locks of the first two keys.
fn pair(random: &mut Rng, operations: &mut [Operation]) {
    for operation in operations {
        if operation.key < 2 && random.u8(0..4) == 0 {
            operation.with = Some(1 - operation.key);
        }
    }
}

/// Picks one of several values.
pub(super) fn pick<'a, T>(random: &mut Rng, from: &'a [T]) -> &'a T {
    &from[random.usize(0..from.len())]
}

/// A random number of milliseconds.
pub(super) fn millis(random: &mut Rng, range: core::ops::Range<u64>) -> Duration {
    Duration::from_millis(random.u64(range))
}

/// The faults of a plan, over by `end`. Each kind of fault is fully on or fully off in a plan, because a rare fault shows more when nine
/// others don't interfere (Groce et al., "Swarm testing", 2012).
pub(super) fn faults(
    profile: Profile,
    random: &mut Rng,
    settings: &Settings,
    clients: usize,
    nodes: usize,
    end: Duration,
) -> Vec<Fault> {
    let mut swarm = Swarm {
        random: random.fork(),
        clients,
        nodes,
        end,
        keys: settings.keys,
        keeps: settings.restart_check == RestartCheck::Off && profile != Profile::Unguarded,
        faults: Vec::new(),
    };
    let clustered = settings.cluster.is_some();
    let kinds: [(bool, usize, Kind); 12] = [
        (true, 2, Swarm::client_crash),
        (true, 5, Swarm::client_pause),
        (profile == Profile::ClockJumps, 12, Swarm::clock_jump),
        (true, 10, Swarm::cut),
        (
            matches!(profile, Profile::Strict | Profile::Unguarded),
            2,
            Swarm::flush,
        ),
        (true, 8, Swarm::hold),
        (true, 4, Swarm::node_pause),
        (true, 4, Swarm::restart),
        (clustered, 4, Swarm::move_slot),
        (clustered, 1, Swarm::remove),
        (clustered, 2, Swarm::failover),
        (clustered, 4, Swarm::lag),
    ];
    swarm.add_half_of(&kinds);
    swarm.lag_before_failovers();
    swarm.faults
}

/// Failovers and lagging replicas, which are over by `end`.
pub(super) fn failovers(seed: u64, nodes: usize, end: Duration) -> Vec<Fault> {
    let mut swarm = Swarm::of_nodes(Rng::with_seed(seed), nodes, end);
    let kinds: [(usize, Kind); 2] = [(6, Swarm::failover), (8, Swarm::lag_of_some)];
    for (most, kind) in kinds {
        for _ in 0..swarm.random.usize(1..=most) {
            swarm.add(kind);
        }
    }
    swarm.faults
}

/// Draws a fault of a kind, and says how long it lasts.
type Kind = fn(&mut Swarm) -> (FaultKind, Duration);

struct Swarm {
    random: Rng,
    clients: usize,
    nodes: usize,
    keys: usize,
    end: Duration,
    /// Nodes keep their keys, because no check would notice the loss.
    keeps: bool,
    faults: Vec<Fault>,
}

impl Swarm {
    /// For faults that concern only nodes.
    const fn of_nodes(random: Rng, nodes: usize, end: Duration) -> Self {
        Self {
            random,
            clients: 0,
            nodes,
            keys: 0,
            end,
            keeps: true,
            faults: Vec::new(),
        }
    }

    /// Chooses about half of the possible kinds, and adds up to the given number of faults of each.
    fn add_half_of(&mut self, kinds: &[(bool, usize, Kind)]) {
        for &(possible, most, kind) in kinds {
            if possible && self.random.bool() {
                for _ in 0..self.random.usize(1..=most) {
                    self.add(kind);
                }
            }
        }
    }

    /// Adds a fault of this kind.
    fn add(&mut self, kind: Kind) {
        let (kind, lasts) = kind(self);
        let latest = self.end.saturating_sub(lasts).as_micros();
        let at = self
            .random
            .u64(1..u64::try_from(latest).unwrap_or(1).max(2));
        let at = Duration::from_micros(at);
        self.faults.push(Fault { at, kind });
    }

    fn client(&mut self) -> usize {
        self.random.usize(0..self.clients)
    }

    fn node(&mut self) -> usize {
        self.random.usize(0..self.nodes)
    }

    /// Short, or about as long as a lease.
    fn span(&mut self) -> Duration {
        let longest = *pick(&mut self.random, &[20, 300, 1_500]);
        millis(&mut self.random, 1..longest)
    }

    fn client_crash(&mut self) -> (FaultKind, Duration) {
        let (client, down) = (self.client(), self.span());
        (FaultKind::ClientCrash { client, down }, down)
    }

    fn client_pause(&mut self) -> (FaultKind, Duration) {
        let (client, span) = (self.client(), self.span());
        (FaultKind::ClientPause { client, span }, span)
    }

    fn clock_jump(&mut self) -> (FaultKind, Duration) {
        let node = self.node();
        let by_us = self.random.i64(100_000..1_500_000);
        let by_us = if self.random.bool() { by_us } else { -by_us };
        (FaultKind::ClockJump { node, by_us }, Duration::ZERO)
    }

    fn forget_scripts(&mut self) -> (FaultKind, Duration) {
        let node = self.node();
        (FaultKind::ForgetScripts { node }, Duration::ZERO)
    }

    fn repeat(&mut self) -> (FaultKind, Duration) {
        let (node, span, after) = (self.node(), self.span(), self.span());
        (FaultKind::Repeat { node, span, after }, span + after)
    }

    fn cut(&mut self) -> (FaultKind, Duration) {
        let (client, node) = (self.client(), self.node());
        let late = self.span();
        let fate = *pick(&mut self.random, &[Fate::Lost, Fate::Late(late)]);
        (FaultKind::Cut { client, node, fate }, late)
    }

    fn failover(&mut self) -> (FaultKind, Duration) {
        let (node, down) = (self.node(), self.span());
        (FaultKind::Failover { node, down }, down)
    }

    fn flush(&mut self) -> (FaultKind, Duration) {
        let node = self.node();
        (FaultKind::Flush { node }, Duration::ZERO)
    }

    /// One link, one client, one node, or a partition, in one or both directions.
    fn hold(&mut self) -> (FaultKind, Duration) {
        let (client, node) = (self.client(), self.node());
        let some = Members(self.random.u64(..));
        let (clients, nodes) = *pick(
            &mut self.random,
            &[
                (Members::one(client), Members::one(node)),
                (Members::one(client), Members::ALL),
                (Members::ALL, Members::one(node)),
                (Members::one(client), some),
                (some, some),
            ],
        );
        let way = *pick(&mut self.random, &[Way::Both, Way::ToClient, Way::ToNode]);
        let span = self.span();
        let kind = FaultKind::Hold {
            clients,
            nodes,
            way,
            span,
        };
        (kind, span)
    }

    /// In a cluster, half of the failovers come while the replica lags behind.
    fn lag_before_failovers(&mut self) {
        for Fault { at, kind } in self.faults.clone() {
            if let FaultKind::Failover { node, .. } = kind
                && self.random.bool()
            {
                let span = self.span();
                let kind = FaultKind::Lag {
                    node,
                    replicas: Members::ALL,
                    span,
                };
                let at = at.saturating_sub(span);
                self.faults.push(Fault { at, kind });
            }
        }
    }

    fn lag(&mut self) -> (FaultKind, Duration) {
        let (node, span) = (self.node(), self.span());
        lag_of(node, Members::ALL, span)
    }

    /// One of two replicas, or all.
    fn lag_of_some(&mut self) -> (FaultKind, Duration) {
        let (node, span) = (self.node(), self.span());
        let which = [Members::one(0), Members::one(1), Members::ALL, Members::ALL];
        lag_of(node, *pick(&mut self.random, &which), span)
    }

    fn move_slot(&mut self) -> (FaultKind, Duration) {
        let (key, to, span) = (self.random.usize(0..self.keys), self.node(), self.span());
        (FaultKind::MoveSlot { key, to, span }, span)
    }

    fn remove(&mut self) -> (FaultKind, Duration) {
        let (node, to) = (self.node(), self.node());
        let (span, away) = (self.span(), self.span());
        let kind = FaultKind::Remove {
            node,
            to,
            span,
            away,
        };
        (kind, span + away)
    }

    fn node_pause(&mut self) -> (FaultKind, Duration) {
        let (node, span) = (self.node(), self.span());
        (FaultKind::NodePause { node, span }, span)
    }

    fn restart(&mut self) -> (FaultKind, Duration) {
        let (node, down, age) = (self.node(), self.span(), self.span());
        let forgets = [Memory::Kept, Memory::Lost, Memory::Old(age)];
        let memory = *pick(&mut self.random, &forgets);
        let memory = if self.keeps { Memory::Kept } else { memory };
        (FaultKind::Restart { node, down, memory }, down)
    }
}

/// Replicas receive nothing from their node.
fn lag_of(node: usize, replicas: Members, span: Duration) -> (FaultKind, Duration) {
    let kind = FaultKind::Lag {
        node,
        replicas,
        span,
    };
    (kind, span)
}
