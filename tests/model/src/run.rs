//! One run of the checker: it tries all orders of events, or finds the shortest way to a violation. Also defines what it checks.

use core::time::Duration;
use std::collections::BTreeSet;
use std::time::Instant;

use quorlock_core::{Problem, QuarantineCause};
use stateright::{Checker, HasDiscoveries, Model, Property};

use crate::scope::{Scope, Who, nodes};
use crate::step::Action;
use crate::world::World;

/// A scope, and the expected result.
#[derive(Clone, Debug)]
pub struct Run {
    /// Its name.
    pub name: &'static str,
    /// What it shows, in a sentence.
    pub about: &'static str,
    /// The scope.
    pub scope: Scope,
    /// The expected result.
    pub expected: Expected,
    /// It runs only with `--long` or by its name.
    pub long: bool,
}

/// The expected result of a run.
#[derive(Clone, Copy, Debug)]
pub enum Expected {
    /// All claims hold in every state, and the run reaches every sight.
    Holds(&'static [Claim], &'static [Sight]),
    /// The run violates this claim.
    Violated(Claim),
}

/// The result of a run.
#[derive(Debug)]
pub struct Outcome {
    /// The first violated claim.
    pub violated: Option<Claim>,
    /// The steps to the violation, with the state after each.
    pub trace: Vec<(Action, World)>,
    /// Sights that the run did not reach.
    pub unseen: Vec<Sight>,
    /// The number of states, counting each way to a state.
    pub states: usize,
    /// The number of different states.
    pub unique: usize,
    /// The number of steps of the longest way.
    pub depth: usize,
    /// The duration.
    pub time: Duration,
}

impl Run {
    /// Checks the scope with this many threads. The search for a violation uses one thread and goes breadth first, because only
    /// then the result is the shortest way.
    #[must_use]
    pub fn check(&self, threads: usize) -> Outcome {
        let began = Instant::now();
        match self.expected {
            Expected::Holds(claims, sights) => {
                let checker = self.model(claims, sights).checker().threads(threads);
                outcome(&checker.spawn_dfs().join(), claims, sights, began)
            }
            Expected::Violated(claim) => {
                let claims = [claim];
                let found = HasDiscoveries::AllOf(BTreeSet::from([claim.name()]));
                let checker = self.model(&claims, &[]).checker().finish_when(found);
                outcome(&checker.spawn_bfs().join(), &claims, &[], began)
            }
        }
    }

    fn model(&self, claims: &[Claim], sights: &[Sight]) -> Checked {
        Checked {
            scope: self.scope,
            claims: claims.to_vec(),
            sights: sights.to_vec(),
        }
    }
}

impl Outcome {
    /// Whether the result is as expected.
    #[must_use]
    pub fn is(&self, expected: &Expected) -> bool {
        match expected {
            Expected::Holds(..) => self.violated.is_none() && self.unseen.is_empty(),
            Expected::Violated(claim) => self.violated == Some(*claim),
        }
    }
}

fn outcome(
    checker: &impl Checker<Checked>,
    claims: &[Claim],
    sights: &[Sight],
    began: Instant,
) -> Outcome {
    let mut discoveries = checker.discoveries();
    let violated = claims
        .iter()
        .find(|claim| discoveries.contains_key(claim.name()));
    let path = violated.and_then(|claim| discoveries.remove(claim.name()));
    let steps = path.map_or_default(stateright::Path::into_vec);
    let behind = steps.iter().skip(1).map(|(world, _)| world.clone());
    let actions = steps.iter().filter_map(|(_, action)| *action);
    Outcome {
        violated: violated.copied(),
        trace: actions.zip(behind).collect(),
        unseen: sights
            .iter()
            .copied()
            .filter(|sight| !discoveries.contains_key(sight.name()))
            .collect(),
        states: checker.state_count(),
        unique: checker.unique_state_count(),
        depth: checker.max_depth(),
        time: began.elapsed(),
    }
}

/// A scope with its claims and sights.
#[derive(Clone, Debug)]
pub(crate) struct Checked {
    pub(crate) scope: Scope,
    pub(crate) claims: Vec<Claim>,
    pub(crate) sights: Vec<Sight>,
}

impl Model for Checked {
    type State = World;
    type Action = Action;

    fn init_states(&self) -> Vec<World> {
        vec![World::new(&self.scope)]
    }

    fn actions(&self, world: &World, actions: &mut Vec<Action>) {
        world.actions(&self.scope, actions);
    }

    fn next_state(&self, world: &World, action: Action) -> Option<World> {
        let mut next = world.clone();
        next.step(&self.scope, action);
        Some(next)
    }

    fn properties(&self) -> Vec<Property<Self>> {
        let claims = self.claims.iter().map(|claim| claim.property());
        let sights = self.sights.iter().map(|sight| sight.property());
        claims.chain(sights).collect()
    }
}

/// A claim about every state, with the number of the invariant of the simulation.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Claim {
    /// A part of I4: while a second lease is valid, no release deletes the key of another owner.
    NoStaleDelete,
    /// I3: after a write of a newer lease, the storage accepts no write of an older one.
    NoStaleWrite,
    /// No two clients believe that they hold the lock. No lease can guarantee this, because a paused client does not notice the
    /// end. The claim exists to be violated.
    OneBeliever,
    /// I1: no two clients hold the lock. A client holds it from the grant until its validity ends or it reports the loss.
    OneHolder,
    /// I4: a release or an extension does not change the key of another owner.
    OwnKeysOnly,
    /// I2: each lease has a larger token than the one before.
    TokensRise,
}

/// A state that a run must reach.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Sight {
    /// A client asks for the lock while the other one holds it.
    Contest,
    /// A lease was renewed.
    Extended,
    /// A client acquired the lock after another lease.
    Handover,
    /// A lock was acquired.
    Held,
    /// A node executed an acquire after its connection had broken.
    LateAcquire,
    /// A release or an extension found the key of another owner.
    MetForeign,
    /// A client does not let a node vote, because it has restarted or its clock has jumped.
    Quarantine,
    /// The storage refused a write.
    RefusedWrite,
    /// A restarted node was in the quorum of a second lease.
    RestartedGrants,
    /// A release found the key of another owner while a second lease was valid.
    StaleRelease,
    /// A renewal found the key of another owner.
    StaleRenewal,
    /// Two clients believe that they hold the lock.
    TwoBelievers,
}

impl Claim {
    /// Its name.
    #[must_use]
    pub const fn name(self) -> &'static str {
        match self {
            Self::NoStaleDelete => "no stale delete",
            Self::NoStaleWrite => "no stale write",
            Self::OneBeliever => "one believer",
            Self::OneHolder => "one holder",
            Self::OwnKeysOnly => "own keys only",
            Self::TokensRise => "tokens rise",
        }
    }

    pub(crate) fn property(self) -> Property<Checked> {
        let condition: fn(&Checked, &World) -> bool = match self {
            Self::NoStaleDelete => |_, world| !world.history.stale_delete,
            Self::NoStaleWrite => |_, world| !world.resource.took_stale,
            Self::OneBeliever => |_, world| world.believers() <= 1,
            Self::OneHolder => |_, world| world.holders() <= 1,
            Self::OwnKeysOnly => |_, world| !world.history.touched_foreign,
            Self::TokensRise => |_, world| !world.history.token_fell,
        };
        Property::always(self.name(), condition)
    }
}

impl Sight {
    /// Its name.
    #[must_use]
    pub const fn name(self) -> &'static str {
        match self {
            Self::Contest => "a client asks while the other holds the lock",
            Self::Extended => "a lease is renewed",
            Self::Handover => "one lease follows another",
            Self::Held => "the lock is held",
            Self::LateAcquire => "an acquire is executed late",
            Self::MetForeign => "a release or an extension meets another owner's key",
            Self::Quarantine => "a node is kept out",
            Self::RefusedWrite => "a write is refused",
            Self::RestartedGrants => "a restarted node grants the next lease",
            Self::StaleRelease => "a release comes after the next grant",
            Self::StaleRenewal => "a renewal meets another owner's key",
            Self::TwoBelievers => "two clients believe that they hold the lock",
        }
    }

    pub(crate) fn property(self) -> Property<Checked> {
        let condition: fn(&Checked, &World) -> bool = match self {
            Self::Contest => |_, world| world.holders() == 1 && world.asks(),
            Self::Extended => |_, world| world.history.extended,
            Self::Handover => |_, world| world.history.leases >= 2,
            Self::Held => |_, world| world.holders() >= 1,
            Self::LateAcquire => |_, world| world.history.late_acquire,
            Self::MetForeign => |_, world| world.history.met_foreign,
            Self::Quarantine => |_, world| keeps_out(world),
            Self::RefusedWrite => |_, world| world.resource.refused,
            Self::RestartedGrants => |_, world| world.history.restarted_grants,
            Self::StaleRelease => |_, world| world.history.stale_release,
            Self::StaleRenewal => |_, world| world.history.stale_renewal,
            Self::TwoBelievers => |_, world| world.believers() >= 2,
        };
        Property::sometimes(self.name(), condition)
    }
}

fn keeps_out(world: &World) -> bool {
    let quarantined = |who: &Who| {
        nodes().any(|node| {
            let problem = world.client(*who).set.problem(node);
            problem.is_some_and(|problem| {
                matches!(problem, Problem::Quarantined(quarantine)
                    if quarantine.cause != QuarantineCause::NotArmed)
            })
        })
    };
    Who::ALL.iter().any(quarantined)
}
