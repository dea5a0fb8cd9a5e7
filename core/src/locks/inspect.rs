//! Reads who holds a lock, without asking for the lock.

use core::time::Duration;

use crate::cluster::redirect::{RedirectTarget, Redirects};
use crate::event::{Event, Holder, Inspected};
use crate::keys::Keys;
use crate::lock::context::Context;
use crate::nodes::id::{NodeId, NodeSet};
use crate::nodes::problem::Problem;
use crate::request::InspectFor;
use crate::time::Instant;
use crate::util::slab::{Id, Slab};
use crate::wire::command::{Command, Instruction};
use crate::wire::reply::{CommandError, StoredLock};

/// How long to wait for the other nodes after a quorum has answered. So a frozen node does not hold up the result.
const LATE: Duration = Duration::from_millis(200);

/// If the answers of the quorum differ, a distant node may decide. The client waits this long for it, counted from the command. A
/// caller that waits for a job gives an inspection one second, so this must be less.
const DISTANT: Duration = Duration::from_millis(800);

/// The result of a node that has not answered in time.
const SILENT: CommandError = CommandError::NotSent(Problem::Silent);

/// The inspections that some nodes have not answered yet.
#[derive(Clone, Debug, Default, PartialEq, Eq, Hash)]
pub(super) struct Inspections {
    /// The timer of an inspection ends it without all answers.
    pub(super) running: Slab<Inspection>,
}

#[derive(Clone, Debug, PartialEq, Eq, Hash)]
pub(super) struct Inspection {
    keys: Keys,
    purpose: InspectFor,
    asked: Instant,
    pending: NodeSet,
    /// Redirects between the nodes of a cluster.
    redirects: Redirects,
    found: Inspected,
}

impl Inspections {
    /// Asks every connected voter of these keys, including nodes in quarantine.
    pub(super) fn start(
        &mut self,
        cx: &mut Context,
        keys: Keys,
        purpose: InspectFor,
        user_data: u64,
    ) {
        let group = cx.group(&keys, cx.nodes.connected);
        let pending = group.voters.intersection(cx.nodes.connected);
        let unreachable = group.voters.difference(pending).iter().map(|node| {
            let problem = cx.nodes.problem(node, cx.now);
            let problem = problem.unwrap_or(Problem::Connecting);
            (node, Err(CommandError::NotSent(problem)))
        });
        let id = self.running.insert(|_| Inspection {
            keys: keys.clone(),
            purpose,
            asked: cx.now,
            pending,
            redirects: Redirects::NONE,
            found: Inspected {
                user_data,
                needed: group.needed,
                nodes: unreachable.collect(),
            },
        });
        cx.send(command(id, pending, keys));
        let timeout = cx.now + cx.config.timing.round_timeout;
        self.running.set_timer(id, timeout);
        if pending.is_empty() {
            self.report(cx, id, &SILENT);
        }
    }

    pub(super) fn on_answer(
        &mut self,
        cx: &mut Context,
        node: NodeId,
        id: Id,
        answer: Result<StoredLock, CommandError>,
    ) {
        if let Some(inspection) = self.running.get_mut(id)
            && inspection.pending.remove(node)
        {
            let (found, is_read) = (&mut inspection.found, answer.is_ok());
            found.nodes.push((node, answer));
            let knows_mark = inspection.purpose == InspectFor::Mark
                && (found.lacks_mark() || matches!(found.holder(), Holder::Done(_)));
            if knows_mark || inspection.pending.is_empty() {
                return self.report(cx, id, &SILENT);
            }
            let answers = found.nodes.iter().filter_map(|(_, it)| it.as_ref().ok());
            let mut owners = answers.map(|it| &it.owner);
            if is_read && owners.clone().count() == found.needed {
                let first = owners.next();
                let mut until = cx.now + LATE;
                if owners.any(|owner| Some(owner) != first) {
                    until = until.max(inspection.asked + DISTANT);
                }
                let round_ends = inspection.asked + cx.config.timing.round_timeout;
                self.running.set_timer(id, until.min(round_ends));
            }
        }
    }

    /// A node of a cluster has redirected an inspection. Returns false if its answer no longer matters, or after too many
    /// redirects.
    pub(super) fn redirect(
        &mut self,
        cx: &mut Context,
        node: NodeId,
        id: Id,
        to: RedirectTarget,
    ) -> bool {
        let Some(inspection) = self.running.get_mut(id) else {
            return false;
        };
        if !inspection.pending.contains(node) || !inspection.redirects.follow(to.asking) {
            return false;
        }
        inspection.pending = to.node.into();
        let command = command(id, to.node.into(), inspection.keys.clone());
        cx.send(command.with_asking(to.asking));
        true
    }

    /// Ends the inspections that are due.
    pub(super) fn on_timeout(&mut self, cx: &mut Context) {
        while let Some(id) = self.running.pop_due(cx.now) {
            self.report(cx, id, &SILENT);
        }
    }

    /// Ends all inspections, because the client ends.
    pub(super) fn close(&mut self, cx: &mut Context) {
        for id in self.running.ids() {
            self.report(cx, id, &CommandError::ConnectionLost);
        }
    }

    /// Ends an inspection. The nodes that have not answered get this error.
    fn report(&mut self, cx: &mut Context, id: Id, error: &CommandError) {
        if let Some(Inspection { pending, found, .. }) = self.running.get_mut(id) {
            let mut nodes = core::mem::take(&mut found.nodes);
            nodes.extend(pending.iter().map(|node| (node, Err(error.clone()))));
            nodes.sort_unstable_by_key(|(node, _)| *node);
            cx.emit(Event::Inspected(Inspected { nodes, ..*found }));
            self.running.remove(id);
        }
    }
}

fn command(id: Id, to: NodeSet, keys: Keys) -> Command {
    // this is rare, so the server may not know the script
    Command::new((id, 0), to, keys, Instruction::Inspect).with_eval(true)
}
