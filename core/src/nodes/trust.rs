//! Decides which nodes may vote for new locks: those that show no sign of lost keys or of a wrong clock.

use alloc::collections::VecDeque;
use alloc::vec::Vec;
use core::time::Duration;

use bytes::Bytes;

use super::clock::lower_median;
use super::id::{NodeId, NodeSet};
use super::problem::Problem;
use super::quarantine::{ARMED_KEY, QuarantineCause, QuarantineTerm, RestartCheck, young_for};
use super::server_info::{RunId, ServerInfo};
use super::{NodeEntry, Nodes, Trust, put};
use crate::config::Config;
use crate::lock::fairness::Fairness;
use crate::time::Instant;
use crate::token::Fencing;
use crate::util::slab::Id;
use crate::wire::command::{Command, CommandId, Instruction};
use crate::wire::reply::{ArmReply, CommandError};

/// The pause after an error before the client asks again whether a node is armed.
const ARM_AGAIN: Duration = Duration::from_millis(500);

impl Nodes {
    /// Decides whether the node of a new connection may vote, and compares the clocks of all nodes again. Returns the nodes whose
    /// state that comparison has changed, and whether this node may have lost our keys.
    pub(crate) fn admit(
        &mut self,
        now: Instant,
        node: NodeId,
        commands: &mut VecDeque<Command>,
    ) -> (NodeSet, bool) {
        let Some(info) = self.info(node).cloned() else {
            return (NodeSet::EMPTY, false);
        };
        let is_strict = self.config.restart_check == RestartCheck::Strict;
        let needs_no_script = !self.is_in_cluster(node)
            && !is_strict
            && self.config.fairness == Fairness::Off
            && self.config.replication.is_none();
        let can_take = info.can_kill && info.can_raise_scores;
        put(&mut self.needs_no_script, node, needs_no_script && can_take);
        let replaced = self.begin_incarnation(now, node, info.run_id);
        if let Some(ended) = replaced.filter(|_| is_strict) {
            // Locks that the former server has granted may still be held, and the new one does not know them. Other
            // clients may have used that server until now.
            let cause = QuarantineCause::Replaced(now.duration_since(ended));
            self.force_quarantine(node, longest_term(now, &self.config, cause));
        }
        self.timers.set(node.index(), Instant::NEVER);
        let has_jumped = info.clock.is_some_and(|it| self.on_clock(now, node, it));
        match missing_permission(&self.config, &info) {
            Some(problem) => self.exclude(node, problem, Instant::NEVER),
            None => self.check_restart(now, node, &info, commands),
        }
        let changed = self.compare_clocks(now, commands);
        // Our keys may be gone if the server has changed, or if our only node was a replica while we were disconnected. Then the
        // caller renews all locks early. A client of a cluster does not: there a new primary is another node, and a restarted node
        // may have old copies of keys that have moved.
        let may_lack_keys =
            (replaced.is_some() || self.members.len() == 1) && self.config.cluster.is_none();
        (changed, may_lack_keys || has_jumped)
    }

    /// The problem if a new connection leads to the server of another node: that server would vote twice, also on renewals. This
    /// includes nodes that have disconnected lately, because their votes may still count.
    pub(crate) fn duplicate_server(
        &self,
        now: Instant,
        node: NodeId,
        info: &ServerInfo,
    ) -> Option<Problem> {
        let run_id = info.run_id.filter(|_| !self.connected.contains(node))?;
        let is_recent = |ended| ended + self.config.max_ttl.as_duration() > now;
        let is_connected = |it: &NodeEntry| it.info.is_some() && it.incarnation == Some(run_id);
        let has_voted = |it: &NodeEntry| {
            let mut ended = it
                .former
                .iter()
                .copied()
                .chain(it.incarnation.zip(it.ended));
            is_connected(it) || ended.any(|(id, at)| id == run_id && is_recent(at))
        };
        // `config.nodes` is empty in a cluster, where each key has only one voter
        let mut all = self.entries.iter().zip(&self.config.nodes).enumerate();
        let (_, (same, other)) =
            all.find(|(index, (it, _))| *index != node.index() && has_voted(it))?;
        let name = other.name.as_str().into();
        Some(if is_connected(same) {
            Problem::SameServer(name)
        } else {
            Problem::AddressChanged(name)
        })
    }

    /// Whether another node is refused because it leads to the server of the node with this name.
    pub(crate) fn has_duplicate(&self, name: &str) -> bool {
        let mut problems = self.entries.iter().map(|it| &it.problem);
        problems.any(|it| matches!(it, Some(Problem::SameServer(other)) if **other == *name))
    }

    /// Records the incarnation of a new connection. If the incarnation has changed, forgets the clock of the old one, and returns
    /// when its last connection ended. A quarantine for a wrong clock goes on: a promoted replica lacks the keys that have expired
    /// early on its primary.
    fn begin_incarnation(
        &mut self,
        now: Instant,
        node: NodeId,
        incarnation: Option<RunId>,
    ) -> Option<Instant> {
        let entry = self.entries.get_mut(node.index())?;
        // a connection without a run id must not make the client forget the server that it knows, or its quarantine
        if entry
            .incarnation
            .is_some_and(|known| incarnation.is_none_or(|it| it == known))
        {
            return None;
        }
        let ended = entry.incarnation.and(entry.ended);
        entry.former.extend(entry.incarnation.zip(ended));
        entry
            .former
            .retain(|(_, at)| *at + self.config.max_ttl.as_duration() > now);
        entry.incarnation = incarnation;
        entry.clock = None;
        entry.is_skewed = false;
        entry.expire_forced_quarantine(now);
        ended
    }

    /// Keeps nodes from voting if their clocks differ from the others. Ends that if a majority later agrees with such a
    /// node. Returns the nodes that have changed.
    pub(crate) fn compare_clocks(
        &mut self,
        now: Instant,
        commands: &mut VecDeque<Command>,
    ) -> NodeSet {
        let mut changed = NodeSet::EMPTY;
        if self.config.restart_check == RestartCheck::Off {
            return changed;
        }
        let most = self.config.max_ttl.as_duration() / 4;
        for node in self.take_cleared_clocks(most) {
            if let Some(Trust::Quarantined(term)) = self.trust(node)
                && let QuarantineCause::ClockApart(_) = term.cause
                && let Some(mut info) = self.info(node).cloned()
            {
                if let (Some(uptime), Some(sample)) = (&mut info.uptime, info.clock) {
                    *uptime = uptime.saturating_add(now.duration_since(sample.heard));
                }
                self.set_trust(node, Trust::Trusted);
                self.timers.set(node.index(), Instant::NEVER);
                // the quarantine for the clock may have replaced a shorter one for a restart, so check the restart again
                self.check_restart(now, node, &info, commands);
                changed.insert(node);
            }
        }
        for (node, by) in self.take_skewed(most) {
            let term = longest_term(now, &self.config, QuarantineCause::ClockApart(by));
            self.quarantine_by_clock(node, term);
            changed.insert(node);
        }
        changed
    }

    /// The nodes whose clocks differ by more than `most` from the median of all clocks, and by how much. Returns each node only
    /// once for each incarnation of its server, unless other clocks have cleared it since.
    fn take_skewed(&mut self, most: Duration) -> Vec<(NodeId, Duration)> {
        let connected = self.connected;
        let mut clocks: Vec<_> = connected
            .iter()
            .filter_map(|node| self.clock(node).copied())
            .collect();
        let Some(middle) = lower_median(&mut clocks) else {
            return Vec::new();
        };
        let mut found = Vec::new();
        for node in connected {
            if let Some(entry) = self.entries.get_mut(node.index())
                && let Some(clock) = &entry.clock
                && !entry.is_skewed
                && clock.skew(&middle) > most
            {
                entry.is_skewed = true;
                found.push((node, clock.skew(&middle)));
            }
        }
        found
    }

    /// The nodes that do not vote only because their clocks differ from those that are known so far.
    pub(crate) fn with_suspect_clocks(&self) -> NodeSet {
        self.filter(self.connected, |it| it.suspect_clock.is_some())
    }

    /// The nodes whose clocks seemed wrong, but differ by at most `most` from those of a majority. Forgets that they seemed wrong.
    /// Of only two clocks, [`take_skewed`](Self::take_skewed) suspects the one that is ahead, although the other one may be slow.
    fn take_cleared_clocks(&mut self, most: Duration) -> NodeSet {
        let entry = |node: NodeId| self.entries.get(node.index());
        let witness = |node| {
            let entry = entry(node)?;
            // a clock that has jumped proves nothing
            let unsuspected = entry.clock.filter(|_| entry.forced_quarantine.is_none());
            unsuspected.or(entry.suspect_clock)
        };
        let is_cleared = |node: &NodeId| {
            entry(*node)
                .and_then(|it| it.suspect_clock)
                .is_some_and(|own| {
                    let clocks = self.connected.iter().filter_map(witness);
                    2 * clocks.filter(|it| own.skew(it) <= most).count() > self.members.len()
                })
        };
        let cleared: NodeSet = self.connected.iter().filter(is_cleared).collect();
        for node in cleared {
            if let Some(entry) = self.entries.get_mut(node.index()) {
                entry.is_skewed = false;
                entry.forced_quarantine = None;
                entry.suspect_clock = None;
            }
        }
        cleared
    }

    /// Lets a node vote if its server can't have lost the keys of locks that are still held.
    fn check_restart(
        &mut self,
        now: Instant,
        node: NodeId,
        info: &ServerInfo,
        commands: &mut VecDeque<Command>,
    ) {
        match (self.config.restart_check, info.uptime, info.run_id) {
            (RestartCheck::Off, _, _) => {}
            (RestartCheck::Uptime, _, _) if info.first_incarnation => self.trust_again(now, node),
            (RestartCheck::Uptime, Some(uptime), _) => {
                let left = young_for(uptime, self.config.max_ttl, self.config.drift);
                if left.is_zero() {
                    self.trust_again(now, node);
                } else {
                    let cause = if info.clock_was_set_back {
                        QuarantineCause::ClockSetBack
                    } else {
                        QuarantineCause::Restarted(uptime)
                    };
                    self.quarantine(node, QuarantineTerm::new(now, cause, left));
                    if let Some(entry) = self.entries.get_mut(node.index()) {
                        entry.quarantined_until = entry.quarantined_until.max(now + left);
                    }
                }
            }
            (RestartCheck::Strict, _, Some(_)) => self.ask_to_arm(node, false, commands),
            (RestartCheck::Strict | RestartCheck::Uptime, _, _) => {
                let error = info.cannot_read_info.as_ref();
                let words = "its reply lacks the uptime or the run id";
                let words = error.map_or(words, |error| error.message());
                self.exclude(node, Problem::NeedsInfo(words.into()), Instant::NEVER);
            }
        }
    }

    /// Keeps a node from voting because its clock has jumped. Returns false if the restart check is off: then the node still votes.
    pub(super) fn on_clock_jump(&mut self, now: Instant, node: NodeId, by: Duration) -> bool {
        let is_checked = self.config.restart_check != RestartCheck::Off;
        if is_checked {
            let term = longest_term(now, &self.config, QuarantineCause::ClockJumped(by));
            self.quarantine_by_clock(node, term);
        }
        is_checked
    }

    /// Adds the span `by` to the `end` of a node's quarantine, because the node's clock has fallen that far behind ours. Returns
    /// false if the new end is in the past too.
    pub(super) fn prolong(
        &mut self,
        now: Instant,
        node: NodeId,
        end: Instant,
        by: Duration,
    ) -> bool {
        let mut term = longest_term(now, &self.config, QuarantineCause::ClockFellBehind(by));
        term.until = term.until.min(end + by);
        let goes_on = now < term.until;
        if goes_on {
            self.quarantine_by_clock(node, term);
        }
        goes_on
    }

    /// Sends `arm.lua`. If the node is armed, the script only reports that. Otherwise it starts the node's quarantine, or arms
    /// the node if that is over. If the node has stored another `max_ttl`, the script changes nothing.
    fn ask_to_arm(&mut self, node: NodeId, use_eval: bool, commands: &mut VecDeque<Command>) {
        self.set_trust(node, Trust::Arming);
        let keys = Bytes::from_static(ARMED_KEY).into();
        let command = Command::new((Id::MIN, 0), node.into(), keys, Instruction::Arm);
        commands.push_back(command.with_eval(use_eval));
    }

    /// Handles the answer to [`ask_to_arm`](Self::ask_to_arm). Returns true if the answer has decided whether the node votes.
    pub(crate) fn on_arm_answer(
        &mut self,
        now: Instant,
        node: NodeId,
        command: CommandId,
        answer: Result<ArmReply, CommandError>,
        commands: &mut VecDeque<Command>,
    ) -> bool {
        if self.trust(node) != Some(&Trust::Arming) {
            return false;
        }
        match answer {
            Ok(ArmReply::Armed) => self.trust_again(now, node),
            Ok(ArmReply::OtherMaxTtl(millis)) => {
                let problem = Problem::OtherMaxTtl {
                    node: Duration::from_millis(millis),
                    ours: self.config.max_ttl,
                };
                self.exclude(node, problem, now + self.config.max_ttl.as_duration());
            }
            Ok(ArmReply::Quarantined(left)) => {
                let left = left + self.config.drift.over(left);
                let cause = QuarantineCause::NotArmed;
                self.quarantine(node, QuarantineTerm::new(now, cause, left));
            }
            // the end of the connection is handled elsewhere
            Err(CommandError::ConnectionLost) => return false,
            Err(error) if error.needs_eval(command) => {
                self.ask_to_arm(node, true, commands);
                return false;
            }
            Err(CommandError::NotSent(problem)) => self.exclude(node, problem, now + ARM_AGAIN),
            Err(CommandError::Refused(error)) => {
                self.exclude(node, Problem::Server(error), now + ARM_AGAIN);
            }
        }
        true
    }

    /// A node has refused a lock because it is not armed: it was flushed, or a replica was promoted. Returns true if that is news.
    pub(crate) fn on_not_armed(&mut self, node: NodeId, commands: &mut VecDeque<Command>) -> bool {
        let is_news = self.trust(node) == Some(&Trust::Trusted);
        if is_news {
            self.ask_to_arm(node, false, commands);
        }
        is_news
    }

    /// Ends the quarantine of a node, or asks it again whether it is armed.
    pub(crate) fn on_timeout(
        &mut self,
        now: Instant,
        node: NodeId,
        commands: &mut VecDeque<Command>,
    ) {
        if self.config.restart_check == RestartCheck::Strict {
            self.ask_to_arm(node, false, commands);
        } else {
            self.trust_again(now, node);
        }
    }

    /// Lets a node vote, unless there is another reason against it.
    fn trust_again(&mut self, now: Instant, node: NodeId) {
        let Some(entry) = self.entries.get_mut(node.index()) else {
            return;
        };
        entry.expire_forced_quarantine(now);
        if let Some(term) = entry.forced_quarantine {
            self.quarantine(node, term);
        } else {
            self.set_trust(node, Trust::Trusted);
        }
    }

    /// Keeps a node from voting because its clock is wrong, even if it is armed.
    fn quarantine_by_clock(&mut self, node: NodeId, term: QuarantineTerm) {
        self.force_quarantine(node, term);
        self.quarantine(node, term);
    }

    /// Notes a quarantine that goes on even if the node passes the restart check.
    fn force_quarantine(&mut self, node: NodeId, term: QuarantineTerm) {
        if let Some(entry) = self.entries.get_mut(node.index()) {
            // the clocks of other nodes can end this quarantine early, unless it has a second cause
            let may_end_early = matches!(term.cause, QuarantineCause::ClockApart(_))
                && (entry.forced_quarantine.is_none() || entry.suspect_clock.is_some());
            let first = entry.suspect_clock.or(entry.clock);
            entry.suspect_clock = first.filter(|_| may_end_early);
            entry.forced_quarantine = Some(term);
        }
    }

    /// Keeps a node from voting for this term, or for longer if it is already in quarantine. An excluded node stays excluded.
    fn quarantine(&mut self, node: NodeId, term: QuarantineTerm) {
        let term = match self.trust(node) {
            Some(Trust::Quarantined(known)) if known.until >= term.until => *known,
            Some(Trust::Excluded(_)) => return,
            _ => term,
        };
        self.set_trust(node, Trust::Quarantined(term));
        self.timers.set(node.index(), term.until);
    }

    /// Whether a node has begun to evict keys since its handshake.
    pub(crate) fn evicts(&self, node: NodeId) -> bool {
        matches!(self.trust(node), Some(Trust::Excluded(Problem::Evicts(_))))
    }

    /// Keeps a node from voting, for a reason other than lost keys.
    pub(crate) fn exclude(&mut self, node: NodeId, problem: Problem, check_again_at: Instant) {
        self.set_trust(node, Trust::Excluded(problem));
        self.timers.set(node.index(), check_again_at);
    }
}

/// The first permission that the client needs and the server has refused in the handshake.
fn missing_permission(config: &Config, info: &ServerInfo) -> Option<Problem> {
    if let Some(error) = &info.cannot_run_scripts {
        Some(Problem::NeedsScripts(error.message().into()))
    } else if let (Some(error), Fencing::On) = (&info.cannot_count, config.fencing) {
        Some(Problem::CannotCount(error.message().into()))
    } else if let (Some(error), Some(_)) = (&info.cannot_wait, config.replication) {
        Some(Problem::CannotWait(error.message().into()))
    } else {
        None
    }
}

/// A quarantine that outlasts each lease that was granted until now.
fn longest_term(now: Instant, config: &Config, cause: QuarantineCause) -> QuarantineTerm {
    QuarantineTerm::new(now, cause, config.drift.longest(config.max_ttl))
}
