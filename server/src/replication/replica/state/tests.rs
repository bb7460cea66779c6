//! Every state with every event. One test has the table of successors, and each other one follows a single
//! fact through all transitions. Together they fix each field of the result.

use std::collections::HashSet;

use super::*;

const NODES: [NodeNumber; 2] = [NodeNumber(1), NodeNumber(2)];
const EPOCHS: [u64; 2] = [5, 6];
const STREAMS: [u64; 2] = [8, 9];
const BOOLS: [bool; 2] = [false, true];
const MISSED: [Missed; 2] = [Missed::Invalidations, Missed::Writes];

/// Adds `$item` to `$list` for each combination of the values.
macro_rules! add {
    ($list:ident, $item:expr) => { $list.push($item) };
    ($list:ident, $item:expr, $name:ident in $values:expr $(, $names:ident in $rest:expr)*) => {
        for $name in $values {
            add!($list, $item $(, $names in $rest)*);
        }
    };
}

fn all_marks() -> Vec<Marks> {
    let mut all = Vec::new();
    add!(all, Marks { is_logged, lacks_entries }, is_logged in BOOLS, lacks_entries in BOOLS);
    all
}

fn all_contents() -> Vec<Content> {
    let mut all = vec![Content::Mixed];
    add!(all, Content::Incomplete { lacks_entries }, lacks_entries in BOOLS);
    add!(all, kind(marks), kind in [Content::Diverged, Content::Exact], marks in all_marks());
    all
}

fn all_restored_data() -> Vec<RestoredData> {
    let mut all = Vec::new();
    add!(all, RestoredData::Loading { lacks_entries }, lacks_entries in BOOLS);
    add!(all, RestoredData::Loaded(marks), marks in all_marks());
    add!(all, RestoredData::Outdated { content, missed, is_behind },
        content in all_contents(), missed in MISSED, is_behind in BOOLS);
    all
}

fn all_upstreams() -> Vec<Upstream> {
    let mut all = Vec::new();
    add!(all, Upstream { owner, since, stream }, owner in NODES, since in EPOCHS, stream in STREAMS);
    all
}

fn all_owners() -> [Option<NodeNumber>; 3] {
    [None, Some(NODES[0]), Some(NODES[1])]
}

/// Each value of the type, with two nodes, epochs and streams.
fn all_states() -> Vec<ReplicaState> {
    let mut all = Vec::new();
    for reported in [NO_STREAM, STREAMS[0], STREAMS[1]] {
        add!(all, Away { reported });
        add!(all, Vouched { marks, reported }, marks in all_marks());
        add!(all, Kept { data, reported }, data in all_restored_data());
        for since in EPOCHS {
            add!(all, Owner { since, is_logged, reported }, is_logged in BOOLS);
            add!(all, Orphaned { since, data, reported }, data in all_restored_data());
            add!(all, Restored { owner, since, content, reported }, owner in NODES, content in all_contents());
            add!(all, Detached { owner, since, content, is_behind, reported },
                owner in all_owners(), content in all_contents(), is_behind in BOOLS);
        }
    }
    for upstream in all_upstreams() {
        add!(all, Filling { upstream, is_behind, lacks_entries }, is_behind in BOOLS, lacks_entries in BOOLS);
        add!(all, Resyncing { upstream, is_behind, lacks_entries }, is_behind in BOOLS, lacks_entries in BOOLS);
        add!(all, Verifying { upstream, marks }, marks in all_marks());
        add!(all, CatchingUp { upstream, marks }, marks in all_marks());
        add!(all, Following { upstream, marks }, marks in all_marks());
    }
    all
}

fn all_events() -> Vec<Event> {
    let mut all = vec![Event::Lost, Event::Vouched, Event::RestoreBegan, Event::Evicted];
    add!(all, Event::Promoted { since }, since in EPOCHS);
    add!(all, Event::Assigned { owner, since, is_in_sync }, owner in all_owners(), since in EPOCHS, is_in_sync in BOOLS);
    add!(all, Event::Unassigned { has_owner }, has_owner in BOOLS);
    add!(all, Event::DeclaredDown { missed }, missed in MISSED);
    add!(all, Event::RestoreEnded { is_logged }, is_logged in BOOLS);
    add!(all, Event::Logged(is_logged), is_logged in BOOLS);
    for sender in all_upstreams() {
        add!(all, Event::Follow { sender, is_there }, is_there in BOOLS);
        add!(all, Event::Continue { sender, is_there }, is_there in BOOLS);
        add!(all, Event::Begin { sender });
    }
    for stream in STREAMS {
        add!(all, Event::Digest { stream, is_equal }, is_equal in BOOLS);
        all.extend([Event::Entry { stream }, Event::End { stream }, Event::EntryWithheld { stream }]);
        all.extend([Event::Mismatch { stream }, Event::EffectFailed { stream }, Event::Refused { stream }]);
    }
    all
}

#[derive(Clone, Copy, Debug)]
struct Transition {
    before: ReplicaState,
    event: Event,
    after: ReplicaState,
    outcome: Outcome,
}

fn all_transitions() -> Vec<Transition> {
    let mut all = Vec::new();
    let transition = |before, event| {
        let (after, outcome) = next(before, event);
        Transition { before, event, after, outcome }
    };
    add!(all, transition(before, event), before in all_states(), event in all_events());
    all
}

/// Checks the value of a fact after each transition. `expected` returns `None` if the fact must stay.
fn follow_fact<T: PartialEq + std::fmt::Debug>(
    fact: impl Fn(&ReplicaState) -> T,
    expected: impl Fn(Transition) -> Option<T>,
) {
    for step in all_transitions() {
        assert_eq!(fact(&step.after), expected(step).unwrap_or_else(|| fact(&step.before)), "{step:?}");
    }
}

fn name(state: &ReplicaState) -> &'static str {
    match state {
        Away { .. } => "Away",
        Vouched { .. } => "Vouched",
        Kept { .. } => "Kept",
        Owner { .. } => "Owner",
        Orphaned { .. } => "Orphaned",
        Restored { .. } => "Restored",
        Detached { .. } => "Detached",
        Filling { .. } => "Filling",
        Resyncing { .. } => "Resyncing",
        Verifying { .. } => "Verifying",
        CatchingUp { .. } => "CatchingUp",
        Following { .. } => "Following",
    }
}

/// The stream of a record. `None` for an event of the cluster or the node.
fn stream_of(event: Event) -> Option<u64> {
    match event {
        Event::Follow { sender, .. } | Event::Continue { sender, .. } | Event::Begin { sender } => Some(sender.stream),
        Event::Entry { stream }
        | Event::End { stream }
        | Event::Digest { stream, .. }
        | Event::EntryWithheld { stream }
        | Event::Mismatch { stream }
        | Event::EffectFailed { stream }
        | Event::Refused { stream } => Some(stream),
        _ => None,
    }
}

fn sender_of(event: Event) -> Option<Upstream> {
    match event {
        Event::Follow { sender, .. } | Event::Continue { sender, .. } | Event::Begin { sender } => Some(sender),
        _ => None,
    }
}

/// The table of successors. The first row that matches counts.
fn successor(state: ReplicaState, event: Event) -> (&'static str, Outcome) {
    use ApplyError::{Behind, Diverged, Refused, Reported};
    let (same, role, is_restored) = (name(&state), state.role(), state.is_restored());
    let is_at_its_position = matches!(state.content(), Content::Exact(_));
    let is_taken = stream_of(event).is_some_and(|stream| state.takes(stream));
    let is_from_owner = sender_of(event).is_some_and(|sender| sender.role() == role);
    let waiting = if is_restored { "Restored" } else { "Detached" };
    match (event, same) {
        (Event::Promoted { .. }, _) if state.has_position() => ("Owner", KEEP),
        (Event::Promoted { .. }, _) => ("Owner", DISCARD),
        (Event::Assigned { owner: Some(_), is_in_sync: true, .. }, _) if is_restored => ("Detached", DISCARD),
        (Event::Assigned { owner, since, .. }, _) if role == (SlotRole::Replica { owner, since }) => (same, KEEP),
        (Event::Assigned { owner: None, .. }, _) if is_restored => ("Orphaned", KEEP),
        (Event::Assigned { .. }, _) => (waiting, KEEP),
        (Event::Unassigned { has_owner: false }, _) if is_restored => ("Kept", KEEP),
        (Event::Unassigned { .. }, _) => ("Away", DISCARD),
        (Event::Lost, "Away" | "Vouched" | "Kept" | "Owner") => (same, KEEP),
        (Event::Lost, _) => ("Orphaned", KEEP),
        (Event::DeclaredDown { .. }, "Away" | "Vouched") => (same, KEEP),
        (Event::DeclaredDown { .. }, _) => ("Kept", KEEP),

        (Event::Vouched, "Away") => ("Vouched", KEEP),
        (Event::RestoreBegan, "Away" | "Vouched" | "Kept") => ("Kept", DISCARD),
        (Event::RestoreBegan, _) if matches!(role, SlotRole::Replica { owner: None, .. }) => ("Orphaned", DISCARD),
        (Event::Vouched | Event::RestoreBegan | Event::RestoreEnded { .. } | Event::Evicted | Event::Logged(_), _) => {
            (same, KEEP)
        }

        (Event::Follow { .. } | Event::Continue { .. } | Event::Begin { .. } | Event::Refused { .. }, _)
            if !is_from_owner =>
        {
            (if is_taken { waiting } else { same }, Err(Refused))
        }
        (Event::Follow { .. } | Event::Continue { .. }, _) if !is_at_its_position => (waiting, Err(Diverged)),
        (Event::Follow { is_there: true, .. }, "Verifying" | "CatchingUp") if is_taken => (same, KEEP),
        (Event::Follow { is_there: true, .. }, "Detached" | "CatchingUp" | "Following") => ("Following", KEEP),
        (Event::Follow { .. }, _) => (waiting, Err(if state.lacks_entries() { Diverged } else { Behind })),
        (Event::Continue { is_there: true, .. }, "Restored" | "Verifying") => ("Verifying", KEEP),
        (Event::Continue { is_there: true, .. }, _) if state.is_behind() => ("CatchingUp", KEEP),
        (Event::Continue { .. }, _) => (waiting, Err(Diverged)),
        (Event::Begin { .. }, _) if state.has_position() && !is_restored => ("Resyncing", KEEP),
        (Event::Begin { .. }, _) => ("Filling", DISCARD),

        _ if stream_of(event) == Some(state.reported()) => (same, Err(Reported)),
        _ if !is_taken => (same, Err(Refused)),
        (Event::Entry { .. }, "Filling" | "Resyncing" | "Verifying") => (same, KEEP),
        (Event::End { .. }, "Filling" | "Resyncing" | "CatchingUp") => ("Following", KEEP),
        (Event::Digest { is_equal: true, .. }, "Verifying") => ("CatchingUp", KEEP),
        (Event::Digest { is_equal, .. }, "CatchingUp" | "Following") if is_equal || state.lacks_entries() => {
            (same, KEEP)
        }
        (Event::EntryWithheld { .. }, _) => (same, KEEP),
        _ => (waiting, Err(Diverged)),
    }
}

#[test]
fn every_state_has_the_expected_successor_for_every_event() {
    for step in all_transitions() {
        assert_eq!((name(&step.after), step.outcome), successor(step.before, step.event), "{step:?}");
    }
}

#[test]
fn every_state_that_can_be_written_is_reachable() {
    let (events, mut reached, mut open) = (all_events(), HashSet::new(), vec![ReplicaState::default()]);
    while let Some(state) = open.pop() {
        if reached.insert(state) {
            open.extend(events.iter().map(|event| next(state, *event).0));
        }
    }
    let all = HashSet::from_iter(all_states());
    assert_eq!(Vec::from_iter(all.symmetric_difference(&reached)), Vec::<&ReplicaState>::new());
}

#[test]
fn only_the_cluster_changes_the_role() {
    follow_fact(ReplicaState::role, |step| match (step.event, step.before.role()) {
        (Event::Promoted { since }, _) => Some(SlotRole::Owner { since }),
        (Event::Assigned { owner, since, .. }, _) => Some(SlotRole::Replica { owner, since }),
        (Event::Unassigned { .. } | Event::DeclaredDown { .. }, _) => Some(SlotRole::Away),
        (Event::Lost, SlotRole::Replica { since, .. }) => Some(SlotRole::Replica { owner: None, since }),
        _ => None,
    });
}

#[test]
fn a_replica_takes_only_the_stream_by_which_its_owner_has_last_offered_the_slot() {
    let upstream = |state: &ReplicaState| state.upstream().copied();
    follow_fact(upstream, |Transition { before, event, after, outcome }| match (sender_of(event), outcome) {
        (Some(sender), Ok(_)) => Some(Some(sender)),
        (_, Err(ApplyError::Behind | ApplyError::Diverged)) => Some(None),
        (_, Err(_)) => stream_of(event).filter(|stream| before.takes(*stream)).map(|_| None),
        (None, Ok(_)) => (after.role() != before.role() || outcome == DISCARD).then_some(None),
    });
}

#[test]
fn a_rejection_is_silent_only_after_a_report_to_the_same_stream() {
    for step @ Transition { before, event, after, outcome } in all_transitions() {
        match outcome {
            Err(ApplyError::Reported) => assert_eq!((after, Some(before.reported())), (before, stream_of(event))),
            Err(_) if after.upstream().is_some() => assert_eq!(after, before),
            Err(_) => assert_eq!(Some(after.reported()), stream_of(event), "{step:?}"),
            Ok(_) => assert!([NO_STREAM, before.reported()].contains(&after.reported()), "{step:?}"),
        }
    }
}

#[test]
fn only_a_full_sync_repairs_a_replica() {
    let kind = |content| match content {
        Content::Incomplete { .. } => "incomplete",
        Content::Mixed => "mixed",
        Content::Diverged(_) => "diverged",
        Content::Exact(_) => "exact",
    };
    follow_fact(
        |state| kind(state.content()),
        |Transition { before, event, outcome, .. }| match (event, outcome) {
            (Event::Promoted { .. }, _) => Some("exact"),
            (_, DISCARD) => Some("incomplete"),
            (Event::Begin { .. }, KEEP) => Some("mixed"),
            (Event::End { .. }, KEEP) if before.is_receiving() => Some("exact"),
            (Event::Vouched, _) if name(&before) == "Away" => Some("exact"),
            (Event::RestoreEnded { .. }, _) if before.is_restored() && !before.has_position() => Some("exact"),
            (Event::Digest { .. } | Event::EffectFailed { .. }, Err(ApplyError::Diverged)) if before.is_advancing() => {
                Some("diverged")
            }
            _ => None,
        },
    );
}

#[test]
fn restored_data_becomes_a_live_replica_only_by_an_equal_digest() {
    let origin = |state: &ReplicaState| (state.is_restored(), state.missed());
    follow_fact(origin, |Transition { before, event, outcome, .. }| match (event, outcome) {
        (Event::RestoreBegan, DISCARD) => Some((true, before.missed())),
        (Event::Promoted { .. }, _) | (_, DISCARD) | (Event::Digest { is_equal: true, .. }, KEEP) => {
            Some((false, None))
        }
        (Event::Assigned { owner: Some(_), .. }, _) if before.is_restored() => Some((true, Some(Missed::Writes))),
        (Event::Lost, _) if matches!(before.role(), SlotRole::Replica { .. }) => {
            Some((true, before.missed().or(Some(Missed::Invalidations))))
        }
        (Event::DeclaredDown { missed }, _) if before.role() != SlotRole::Away || before.is_restored() => {
            Some((true, Some(missed)))
        }
        _ => None,
    });
}

#[test]
fn live_data_is_discarded_only_if_it_is_unassigned_or_older_than_a_disk() {
    for step @ Transition { before, event, outcome, .. } in all_transitions() {
        if outcome == DISCARD && before.has_position() && !before.is_restored() {
            assert!(matches!(event, Event::Unassigned { .. } | Event::RestoreBegan), "{step:?}");
        }
    }
}

#[test]
fn a_replica_is_behind_until_its_sync_has_ended() {
    follow_fact(ReplicaState::is_behind, |Transition { before, event, after, outcome }| match (event, outcome) {
        (Event::Begin { .. }, _) => None,
        (Event::Promoted { .. } | Event::DeclaredDown { .. }, _) | (_, DISCARD) => Some(false),
        (Event::Assigned { owner: Some(_), is_in_sync: false, .. }, _) if after.role() != before.role() => Some(true),
        (Event::Follow { .. }, Err(ApplyError::Behind | ApplyError::Diverged)) => Some(true),
        (Event::Follow { sender, .. }, KEEP) => Some(before.is_catching_up_by(sender.stream)),
        (Event::End { .. }, KEEP) => Some(false),
        _ => None,
    });
}

#[test]
fn a_replica_lacks_entries_until_a_full_sync_has_replaced_them() {
    // Mixed data needs no mark, because only another full sync can repair it.
    let has_mark = |state: &ReplicaState| !matches!(name(state), "Away" | "Owner") && state.content() != Content::Mixed;
    follow_fact(
        |state| state.marks().lacks_entries,
        |Transition { event, after, outcome, .. }| match (event, outcome) {
            _ if !has_mark(&after) && !after.is_receiving() => Some(false),
            (Event::Begin { .. }, KEEP) | (_, DISCARD) => Some(false),
            (Event::Evicted | Event::EntryWithheld { .. }, KEEP) => Some(true),
            _ => None,
        },
    );
}

#[test]
fn the_log_has_only_data_with_one_position() {
    follow_fact(ReplicaState::is_logged, |Transition { before, event, after, .. }| match event {
        _ if matches!(after.content(), Content::Incomplete { .. } | Content::Mixed) => Some(false),
        Event::Logged(is_logged) => Some(is_logged),
        Event::RestoreEnded { is_logged } if !before.has_position() => Some(is_logged),
        Event::Promoted { .. } if matches!(before.content(), Content::Diverged(_)) => Some(false),
        _ => None,
    });
}
