//! Planted faults: each switches off a protection of the product, and the scenarios that need it must fail.
//!
//! A scenario that passes without its protection proves nothing. `cargo run -p quorlock-simulation --bin faults` tries them all;
//! `cargo mutants` tries small changes everywhere (see CONTRIBUTING.md).

/// A protection that is switched off.
#[derive(Clone, Copy, Debug)]
pub struct Fault {
    /// Its name.
    pub name: &'static str,
    /// The file that is changed, relative to the top of the repository.
    pub file: &'static str,
    /// The text that is replaced. The file has it exactly once.
    pub old: &'static str,
    /// The text that replaces it.
    pub new: &'static str,
    /// The scenarios that fail, each with a part of its message.
    pub noticed: &'static [(&'static str, &'static str)],
}

/// All faults.
pub const ALL: &[Fault] = &[
    Fault {
        name: "validity counts from the last reply",
        file: "core/src/lock/acquire.rs",
        old: "let validity = cx.validity(round.started, self.request.ttl);",
        new: "let validity = cx.validity(cx.now, self.request.ttl);",
        noticed: &[("pause-with-replies-in-socket-buffer", "I1, one holder")],
    },
    Fault {
        name: "grants of an earlier round count",
        file: "core/src/lock/acquire.rs",
        old: "let is_current = self.attempt == command.attempt;",
        new: "let is_current = self.attempt >= command.attempt;",
        noticed: &[("slow-majority", "I16, a grant counts for its round")],
    },
    Fault {
        name: "a release deletes the key of any owner",
        file: "adapters/embedded/src/script.rs",
        old: "codes.push(compare(holder.as_ref(), run.text(place + 1)?));",
        new: "codes.push(i64::from(holder.is_some()));",
        noticed: &[
            ("foreign-release", "I4, own keys only"),
            ("duplicate-delivery", "I4, own keys only"),
        ],
    },
    Fault {
        name: "no timer reports the end of a lease",
        file: "core/src/lock/lease.rs",
        old: "self.validity.lost_at.min(self.renew_at)",
        new: "if self.renew_at < self.validity.lost_at { self.renew_at } else { Instant::NEVER }",
        noticed: &[("majority-down", "I12, losses are reported in time")],
    },
    Fault {
        name: "a restarted server votes one second too early",
        file: "core/src/nodes/quarantine.rs",
        old: "max_ttl.as_duration() + Duration::from_secs(1) + TICK",
        new: "max_ttl.as_duration() + TICK",
        noticed: &[(
            "restart-check-one-second-short",
            "I15, no votes after a loss of memory",
        )],
    },
    Fault {
        name: "tokens do not follow the servers' clocks",
        file: "core/src/token.rs",
        old: "FencingToken::new(above_seen.max(by_clock))",
        new: "FencingToken::new(if seen.is_some() { above_seen } else { by_clock.min(1) })",
        noticed: &[("token-counters-lost", "I2, tokens rise")],
    },
    Fault {
        name: "all rounds of a client have one owner",
        file: "core/src/lock/context.rs",
        old: "        self.owners += 1;\n",
        new: "",
        noticed: &[("release-retried-after-lost-reply", "I7, true verdicts")],
    },
    Fault {
        name: "a lost round is released only on nodes that confirmed the grant",
        file: "core/src/lock/round.rs",
        old: "self.asked.difference(without)",
        new: "self.granted.union(may_be_ours).difference(without)",
        noticed: &[
            ("acquire-reply-lost", "I14, no keys are left"),
            ("asymmetric-partition", "I14, no keys are left"),
            ("node-paused-executes-later", "I14, no keys are left"),
        ],
    },
    Fault {
        name: "clients do not send ASKING for a moving slot",
        file: "core/src/client/mod.rs",
        old: "if command.asking {",
        new: "if false {",
        noticed: &[("slot-moves-while-held", "1 lost instead of 0")],
    },
    Fault {
        name: "a waiter ignores the end of its subscription",
        file: "core/src/locks/nodes.rs",
        old: ".end_subscription(&mut self.table, &mut self.cx, queue, node);",
        new: ".listeners(queue);",
        noticed: &[("waiter-follows-its-slot", "2 acquired instead of 3")],
    },
];

/// The fault of this name.
#[must_use]
pub fn find(name: &str) -> Option<&'static Fault> {
    ALL.iter().find(|fault| fault.name == name)
}

#[cfg(test)]
mod tests {
    use std::fs;

    use super::*;
    use crate::repository;

    #[test]
    fn every_fault_can_be_planted() {
        for fault in ALL {
            let text = fs::read_to_string(repository().join(fault.file)).expect("a source");
            let count = text.matches(fault.old).count();
            assert_eq!(
                count, 1,
                "{}: {:?} in {}",
                fault.name, fault.old, fault.file
            );
        }
    }
}
