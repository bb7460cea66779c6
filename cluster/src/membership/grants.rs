//! The leader's record of leases: when each member last renewed its lease, which members get one,
//! and which are declared down. An *incarnation* is one run of a node as a member. The module
//! [`lease`](super::lease) proves the rules.

use std::collections::{BTreeSet, HashMap};
use std::time::{Duration, Instant};

use forebay_proto::raft::Verdict;
use openraft::{Instant as _, ServerState};

use super::raft::{Metrics, raft_id};
use super::timing::Timing;
use crate::slots::NodeNumber;
use crate::state::{ClusterState, Incarnation, Member, MemberStatus, StateChange};

/// A member that is down may only have been paused, so it is not replaced within this time.
const PAUSE_TOLERANCE: Duration = Duration::from_secs(5);

/// This node's leadership, as its Raft reports it.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) struct Leadership {
    /// The term in which this node leads. `None` if it does not lead.
    pub(super) term: Option<u64>,
    /// A quorum has confirmed the leadership recently, and all entries of earlier terms are
    /// applied.
    pub(super) is_sure: bool,
    /// No other node has a vote.
    pub(super) votes_alone: bool,
}

impl Leadership {
    pub(super) fn of(metrics: &Metrics, timing: &Timing) -> Leadership {
        if metrics.state != ServerState::Leader || metrics.running_state.is_err() {
            return Leadership { term: None, is_sure: false, votes_alone: false };
        }
        let votes_alone = metrics.membership_config.voter_ids().eq([metrics.id]);
        let confirmed = metrics.last_quorum_acked.map(|at| at.into_inner().elapsed());
        let is_fresh = votes_alone || confirmed.is_some_and(|age| age < timing.quorum_fresh);
        let has_applied = metrics.last_applied.is_some_and(|applied| applied.leader_id.term == metrics.current_term);
        Leadership { term: Some(metrics.current_term), is_sure: is_fresh && has_applied, votes_alone }
    }
}

/// Why a member may still hold a lease.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Alive {
    /// It renewed its lease recently.
    Heard,
    /// This node is not the leader, or has not been leader for long enough to know.
    Unknown,
}

/// The record of leases. It is empty while the node does not lead.
pub(super) struct Grants {
    me: NodeNumber,
    shortest: Timing,
    /// The limits of the member with the longest ones.
    timing: Timing,
    term: Option<u64>,
    heard: HashMap<NodeNumber, Contact>,
    /// The incarnations that have ended, and when their end was last proposed. They get no lease,
    /// even if that proposal seems to have failed, because its entry may still be in the log.
    ended: HashMap<(NodeNumber, Incarnation), Instant>,
    down_since: HashMap<NodeNumber, Instant>,
    lost_since: HashMap<NodeNumber, Instant>,
    /// Since when each drained member has been silent. A drained node that is stopped stays
    /// drained, and becomes neither down nor lost.
    drained_since: HashMap<NodeNumber, Instant>,
    /// The last proposal of a `Lose` or `Remove` for each member: the epoch of the status that it
    /// was meant to end, and its time.
    proposed: HashMap<NodeNumber, (u64, Instant)>,
    /// The epoch of the state whose members the maps above have, in this term.
    epoch: Option<u64>,
    updated: Instant,
    /// Another node may become a member soon.
    expects_others: bool,
}

/// The last renewal of a member in this term. If there was none: when this leader first saw the
/// member.
struct Contact {
    incarnation: Incarnation,
    at: Instant,
    has_called: bool,
}

impl Grants {
    pub(super) fn new(me: NodeNumber, timing: Timing, now: Instant) -> Grants {
        Grants {
            me,
            shortest: timing.clone(),
            timing,
            term: None,
            heard: HashMap::new(),
            ended: HashMap::new(),
            down_since: HashMap::new(),
            lost_since: HashMap::new(),
            drained_since: HashMap::new(),
            proposed: HashMap::new(),
            epoch: None,
            updated: now,
            expects_others: false,
        }
    }

    /// Updates the record to the present leadership and state. It must be called at least every
    /// [`Timing::quorum_fresh`]. After a longer pause, the silence of all members counts from zero.
    pub(super) fn update(&mut self, leadership: Leadership, state: &ClusterState, now: Instant) {
        if self.term != leadership.term {
            self.term = leadership.term;
            self.heard.clear();
            self.ended.clear();
            self.down_since.clear();
            self.lost_since.clear();
            self.drained_since.clear();
            self.proposed.clear();
            self.epoch = None;
            self.expects_others = false;
        }
        // A leader whose process was suspended has received no renewals in that time, so their
        // absence proves nothing.
        if now.saturating_duration_since(self.updated) > self.timing.quorum_fresh {
            self.heard.values_mut().for_each(|contact| contact.at = now);
        }
        self.updated = now;
        // Each renewal comes here, and there are as many as members. So the members are visited only
        // for a new state. For the same state, the visit would change nothing.
        if self.term.is_none() || self.epoch.replace(state.epoch()) == Some(state.epoch()) {
            return;
        }
        let former = std::mem::replace(&mut self.timing, self.shortest.longest_in(state));
        if former.down_after != self.timing.down_after {
            self.heard.values_mut().for_each(|contact| contact.at = now);
        }
        self.proposed.retain(|number, _| state.member(*number).is_some());
        for member in state.members() {
            let is_known =
                self.heard.get(&member.number).is_some_and(|contact| contact.incarnation == member.incarnation);
            if !is_known {
                self.heard
                    .insert(member.number, Contact { incarnation: member.incarnation, at: now, has_called: false });
            }
        }
        note(&mut self.down_since, state, MemberStatus::Down, now);
        note(&mut self.lost_since, state, MemberStatus::Lost, now);
        note(&mut self.drained_since, state, MemberStatus::Drained, now);
    }

    /// Decides on a member's request for a lease. `epoch` is that of the newest cluster state
    /// that the member follows for all its slots.
    pub(super) fn renew(
        &mut self,
        leadership: Leadership,
        state: &ClusterState,
        (number, incarnation): (NodeNumber, Incarnation),
        epoch: u64,
        now: Instant,
    ) -> Verdict {
        self.update(leadership, state, now);
        if self.term.is_none() || !leadership.is_sure {
            return Verdict::NotNow;
        }
        let Some(member) = state.member(number) else { return Verdict::Removed };
        if member.incarnation != incarnation {
            return Verdict::Replaced;
        }
        // A member that was declared down during its drain must join again to hand its copies over.
        let is_cut_short = || self.ended.contains_key(&(number, incarnation)) || !state.kept_by(number).is_empty();
        if has_ended(member) || member.status == MemberStatus::Drained && is_cut_short() {
            return Verdict::Down;
        }
        if self.ended.contains_key(&(number, incarnation)) {
            return Verdict::NotNow;
        }
        // Such a member counts as silent, so it is declared down. A leader first hands its leadership on.
        if number != self.me && epoch < state.epoch() && state.should_step_down(member) {
            return Verdict::NotNow;
        }
        self.heard.insert(number, Contact { incarnation, at: now, has_called: true });
        self.drained_since.entry(number).and_modify(|since| *since = now);
        // If the member still follows a state from before the last change of its status, it may
        // serve slots that it has lost.
        if epoch < member.since_epoch { Verdict::NotNow } else { Verdict::Granted }
    }

    /// True if the leader's own lease may last forever, because no other node can take its slots.
    pub(super) fn is_alone(&self, leadership: Leadership, state: &ClusterState) -> bool {
        leadership.votes_alone && !self.expects_others && state.members().count() == 1
    }

    /// Notes that another node may join soon, and take slots of this leader. So the leader's own
    /// lease must have an end from now on.
    pub(super) fn expect_others(&mut self) {
        self.expects_others = true;
    }

    /// For how long so many voters have been silent that the rest is no majority. `None` until that
    /// has lasted for a lease.
    ///
    /// A majority confirms the heartbeats of a sure leader, so some of these voters are alive. Their
    /// renewals do not arrive, for example because a firewall blocks connections to the leader. If
    /// it declared them all down, it would take over slots whose last writes only they have.
    pub(super) fn no_calls_for(&self, state: &ClusterState, voters: &[NodeNumber], now: Instant) -> Option<Duration> {
        let is_running = |number: &&NodeNumber| state.member(**number).is_some_and(may_serve);
        let others = voters.iter().filter(|number| **number != self.me).filter(is_running);
        let mut contacts: Vec<_> = others.filter_map(|number| Some(self.heard.get(number)?.at)).collect();
        contacts.sort_unstable();
        let may_fail = voters.len().saturating_sub(1) / 2;
        let silence = now.saturating_duration_since(*contacts.get(may_fail)?);
        (silence >= self.timing.lease).then_some(silence)
    }

    /// The changes that the leader should propose now: `Down`, `Lose` and `Remove`.
    pub(super) fn due_changes(&mut self, state: &ClusterState, min_acks: u8, now: Instant) -> Vec<StateChange> {
        let silent = self.newly_silent(state, now).into_iter();
        let mut changes: Vec<_> =
            silent.map(|(number, incarnation)| StateChange::Down { number, incarnation }).collect();
        let missed = state.missed_members(usize::from(min_acks).min(state.copies()));
        let lost: BTreeSet<_> = self.lost(now).into_iter().chain(missed).chain(self.replaced(state, now)).collect();
        let lost = lost.into_iter().map(|number| (number, StateChange::Lose { number }));
        let forgotten = self.forgotten(state, now).into_iter().map(|number| (number, StateChange::Remove { number }));
        let due = lost.chain(forgotten).filter(|(number, _)| self.begin_proposal(state, *number, now));
        changes.extend(due.map(|(_, change)| change));
        changes
    }

    /// Notes a proposal to end the member's status. False if one was made less than
    /// [`Timing::down_after`] ago. The proposals for a whole zone take many heartbeats to apply, and
    /// repeating them at each heartbeat would fill the log.
    fn begin_proposal(&mut self, state: &ClusterState, number: NodeNumber, now: Instant) -> bool {
        let Some(member) = state.member(number) else { return false };
        let is_under_way = self.proposed.get(&number).is_some_and(|(since_epoch, at)| {
            *since_epoch == member.since_epoch && now.saturating_duration_since(*at) < self.timing.down_after
        });
        if !is_under_way {
            self.proposed.insert(number, (member.since_epoch, now));
        }
        !is_under_way
    }

    /// The next time at which a member's silence reaches [`Timing::down_after`].
    pub(super) fn next_timeout(&self, now: Instant) -> Option<Instant> {
        self.heard.values().map(|contact| contact.at + self.timing.down_after).filter(|at| *at > now).min()
    }

    /// The members to be declared down: their leases have certainly ended, and they get no new
    /// ones. If the state still shows a member as running after [`Timing::down_after`], this
    /// function lists it again.
    fn newly_silent(&mut self, state: &ClusterState, now: Instant) -> Vec<(NodeNumber, Incarnation)> {
        let running = state.members().filter(|member| member.number != self.me && may_serve(member));
        let runs: Vec<_> = running.map(|member| (member.number, member.incarnation)).collect();
        let wait = self.timing.down_after;
        runs.into_iter().filter(|run| self.is_due(*run, wait, now) && self.end_incarnation(*run, now).is_ok()).collect()
    }

    /// True if the end of the incarnation was never proposed, or was last proposed at least `wait`
    /// ago.
    fn is_due(&self, run: (NodeNumber, Incarnation), wait: Duration, now: Instant) -> bool {
        self.ended.get(&run).is_none_or(|proposed| now.saturating_duration_since(*proposed) >= wait)
    }

    /// Records an incarnation as ended, so that it gets no lease again.
    ///
    /// # Errors
    /// When it may still hold a lease.
    pub(super) fn end_incarnation(
        &mut self,
        (number, incarnation): (NodeNumber, Incarnation),
        now: Instant,
    ) -> Result<(), Alive> {
        if self.term.is_none() {
            return Err(Alive::Unknown);
        }
        if let Some(proposed) = self.ended.get_mut(&(number, incarnation)) {
            *proposed = now;
            return Ok(());
        }
        let contact =
            self.heard.get(&number).filter(|contact| contact.incarnation == incarnation).ok_or(Alive::Unknown)?;
        let silence = now.saturating_duration_since(contact.at);
        if silence < self.timing.down_after {
            return Err(if contact.has_called { Alive::Heard } else { Alive::Unknown });
        }
        self.ended.insert((number, incarnation), now);
        Ok(())
    }

    /// Records an incarnation as ended, because it has reported its own end. Before the report, it
    /// has ended its lease for good. Returns false if this node does not lead.
    pub(super) fn note_reported_end(&mut self, run: (NodeNumber, Incarnation), now: Instant) -> bool {
        if self.term.is_some() {
            self.ended.insert(run, now);
        }
        self.term.is_some()
    }

    /// The members to be declared lost, because they have been down for too long. Their slots are
    /// then assigned to other nodes.
    fn lost(&self, now: Instant) -> Vec<NodeNumber> {
        older(&self.down_since, self.timing.lose_after, now)
    }

    /// With `--remove-after 0s`, a node that has ended never returns. So it is lost as soon as other
    /// nodes can take its place.
    fn replaced(&self, state: &ClusterState, now: Instant) -> Vec<NodeNumber> {
        let mut down = older(&self.down_since, PAUSE_TOLERANCE, now);
        down.retain(|number| self.timing.remove_spare_after == Some(Duration::ZERO) && state.can_do_without(*number));
        down
    }

    /// True if the member has been lost for so long that it would be lost in any cluster.
    pub(super) fn is_long_lost(&self, number: NodeNumber, now: Instant) -> bool {
        self.lost_since
            .get(&number)
            .is_some_and(|since| now.saturating_duration_since(*since) >= self.timing.lose_after)
    }

    /// The members to be removed, because they have been lost, or drained and silent, for too long.
    fn forgotten(&self, state: &ClusterState, now: Instant) -> Vec<NodeNumber> {
        let wait = self.timing.remove_spare_after.unwrap_or(self.timing.remove_after);
        // A drained member that runs is silent between its renewals, too.
        let drained = older(&self.drained_since, wait.max(self.timing.lose_after), now);
        let away = older(&self.lost_since, wait, now).into_iter().chain(drained);
        away.filter(|number| self.timing.remove_spare_after.is_none() || state.is_spare(*number)).collect()
    }

    /// How long ago each member last renewed its lease. Members without a renewal in this term are
    /// left out.
    pub(super) fn silence(&self, now: Instant) -> Vec<(NodeNumber, Duration)> {
        let called = self.heard.iter().filter(|(_, contact)| contact.has_called);
        let mut silence: Vec<_> =
            called.map(|(number, contact)| (*number, now.saturating_duration_since(contact.at))).collect();
        silence.sort_unstable();
        silence
    }
}

/// True if the state shows the member's present incarnation as ended, so that it has no lease.
pub(super) fn has_ended(member: &Member) -> bool {
    matches!(member.status, MemberStatus::Down | MemberStatus::Lost)
}

fn may_serve(member: &Member) -> bool {
    !has_ended(member) && member.status != MemberStatus::Drained
}

/// True if `metrics` list the node as a voter.
pub(super) fn is_voter(metrics: &Metrics, number: NodeNumber) -> bool {
    metrics.membership_config.voter_ids().any(|id| id == raft_id(number))
}

/// Updates `since` to the members that have this status: removes the others, and adds new ones
/// with the time `now`.
fn note(since: &mut HashMap<NodeNumber, Instant>, state: &ClusterState, status: MemberStatus, now: Instant) {
    since.retain(|number, _| state.member(*number).is_some_and(|member| member.status == status));
    for member in state.members().filter(|member| member.status == status) {
        since.entry(member.number).or_insert(now);
    }
}

fn older(since: &HashMap<NodeNumber, Instant>, age: Duration, now: Instant) -> Vec<NodeNumber> {
    let is_over = |since: &Instant| now.saturating_duration_since(*since) >= age;
    since.iter().filter(|(_, since)| is_over(since)).map(|(number, _)| *number).collect()
}

#[cfg(test)]
mod tests {
    use super::super::tests::description;
    use super::*;
    use crate::state::{Applied, ClusterId};

    const LEADS: Leadership = Leadership { term: Some(1), is_sure: true, votes_alone: false };
    const FIRST: Incarnation = Incarnation(1);

    struct Scene {
        grants: Grants,
        state: ClusterState,
        now: Instant,
    }

    impl Scene {
        /// Node 1, which leads, and node 2.
        fn new() -> Scene {
            let mut state = ClusterState::new(ClusterId([1; 16]), 2);
            for node in 1..=2 {
                let joined = state.apply(StateChange::Join { description: description(node), incarnation: FIRST });
                assert!(matches!(joined, Applied::Joined { .. }), "{joined:?}");
            }
            let now = Instant::now();
            let mut scene = Scene { grants: Grants::new(NodeNumber(1), Timing::default(), now), state, now };
            scene.grants.update(LEADS, &scene.state, now);
            scene
        }

        /// Lets time pass. As on a real leader, the record is updated every 50 ms.
        fn pass(&mut self, time: Duration) {
            let end = self.now + time;
            while self.now < end {
                self.now += Duration::from_millis(50).min(end - self.now);
                self.grants.update(LEADS, &self.state, self.now);
            }
        }

        fn renew(&mut self, leadership: Leadership) -> Verdict {
            self.grants.renew(leadership, &self.state, (NodeNumber(2), FIRST), self.state.epoch(), self.now)
        }
    }

    #[test]
    fn a_silent_member_is_due_exactly_at_the_next_timeout() {
        let (mut scene, down_after) = (Scene::new(), Timing::default().down_after);
        assert_eq!(scene.grants.next_timeout(scene.now), Some(scene.now + down_after));
        scene.pass(down_after);
        assert_eq!(scene.grants.newly_silent(&scene.state, scene.now), [(NodeNumber(2), FIRST)]);
        assert_eq!(scene.grants.next_timeout(scene.now), None);
    }

    #[test]
    fn a_silent_member_is_declared_down_and_gets_no_lease_again() {
        let timing = Timing::default();
        let mut scene = Scene::new();
        assert_eq!(scene.renew(LEADS), Verdict::Granted);
        scene.pass(timing.down_after - Duration::from_millis(1));
        assert_eq!(scene.grants.newly_silent(&scene.state, scene.now), []);
        scene.pass(Duration::from_millis(1));
        assert_eq!(scene.grants.newly_silent(&scene.state, scene.now), [(NodeNumber(2), FIRST)]);
        assert_eq!(scene.renew(LEADS), Verdict::NotNow);
        assert_eq!(scene.grants.newly_silent(&scene.state, scene.now), [], "it was proposed just now");
        scene.pass(timing.down_after);
        assert_eq!(scene.grants.newly_silent(&scene.state, scene.now), [(NodeNumber(2), FIRST)], "proposed again");
        assert_eq!(scene.renew(LEADS), Verdict::NotNow);
    }

    #[test]
    fn the_leader_waits_by_the_longest_timeout_and_counts_anew_when_it_falls() {
        let mut scene = Scene::new();
        for (timeout, silence) in [(5_000, 4_900), (1_100, 1_000)] {
            let node_timeout = Some(Duration::from_millis(timeout));
            let announcement = crate::state::Announcement { node_timeout, ..Default::default() };
            scene.state.apply(StateChange::announce(NodeNumber(1), FIRST, &announcement));
            scene.pass(Duration::from_millis(silence));
            assert_eq!(scene.grants.newly_silent(&scene.state, scene.now), []);
        }
        scene.pass(Duration::from_millis(200));
        assert_eq!(scene.grants.newly_silent(&scene.state, scene.now), [(NodeNumber(2), FIRST)]);
    }

    #[test]
    fn a_leader_is_deaf_if_more_voters_are_silent_than_can_have_failed() {
        let (mut scene, lease) = (Scene::new(), Timing::default().lease);
        scene.state.apply(StateChange::Join { description: description(3), incarnation: FIRST });
        scene.grants.update(LEADS, &scene.state, scene.now);
        let no_calls_for =
            |scene: &Scene| scene.grants.no_calls_for(&scene.state, &[1, 2, 3].map(NodeNumber), scene.now);
        scene.pass(lease);
        assert_eq!(no_calls_for(&scene), Some(lease));
        assert_eq!(scene.renew(LEADS), Verdict::Granted);
        assert_eq!(no_calls_for(&scene), None, "only node 3 is silent");
        scene.state.apply(StateChange::Down { number: NodeNumber(3), incarnation: FIRST });
        scene.pass(lease);
        assert_eq!(no_calls_for(&scene), None, "a node that is down renews no lease, but may vote");
    }

    #[test]
    fn a_new_leader_waits_before_it_declares_a_member_down() {
        let mut scene = Scene::new();
        scene.pass(Timing::default().down_after);
        let next = Leadership { term: Some(2), ..LEADS };
        scene.grants.update(next, &scene.state, scene.now);
        assert_eq!(scene.grants.newly_silent(&scene.state, scene.now), []);
        assert_eq!(scene.grants.end_incarnation((NodeNumber(2), FIRST), scene.now), Err(Alive::Unknown));
    }

    #[test]
    fn a_leader_that_was_suspended_declares_no_member_down() {
        let mut scene = Scene::new();
        assert_eq!(scene.renew(LEADS), Verdict::Granted);
        scene.now += Timing::default().down_after * 3;
        scene.grants.update(LEADS, &scene.state, scene.now);
        assert_eq!(scene.grants.newly_silent(&scene.state, scene.now), []);
    }

    #[test]
    fn a_leader_without_a_confirmed_quorum_grants_nothing() {
        let mut scene = Scene::new();
        assert_eq!(scene.renew(Leadership { is_sure: false, ..LEADS }), Verdict::NotNow);
        assert_eq!(scene.renew(Leadership { term: None, is_sure: false, votes_alone: false }), Verdict::NotNow);
    }

    #[test]
    fn the_verdict_says_whether_a_node_was_replaced_removed_or_declared_down() {
        let mut scene = Scene::new();
        let refused = scene.grants.renew(LEADS, &scene.state, (NodeNumber(2), Incarnation(9)), 9, scene.now);
        assert_eq!(refused, Verdict::Replaced);
        let refused = scene.grants.renew(LEADS, &scene.state, (NodeNumber(7), FIRST), 9, scene.now);
        assert_eq!(refused, Verdict::Removed);
        scene.state.apply(StateChange::Down { number: NodeNumber(2), incarnation: FIRST });
        assert_eq!(scene.renew(LEADS), Verdict::Down);
    }

    #[test]
    fn a_member_that_still_follows_the_state_from_before_it_was_down_gets_no_lease() {
        let mut scene = Scene::new();
        let before = scene.state.epoch();
        scene.state.apply(StateChange::Down { number: NodeNumber(2), incarnation: FIRST });
        let description = description(2);
        scene.state.apply(StateChange::Join { description, incarnation: FIRST });
        let refused = scene.grants.renew(LEADS, &scene.state, (NodeNumber(2), FIRST), before, scene.now);
        assert_eq!(refused, Verdict::NotNow);
        assert_eq!(scene.renew(LEADS), Verdict::Granted);
    }

    #[test]
    fn a_drained_member_is_not_declared_down_repeatedly() {
        let mut scene = Scene::new();
        scene.state.apply(StateChange::Drain { number: NodeNumber(2) });
        scene.state.apply(StateChange::Down { number: NodeNumber(2), incarnation: FIRST });
        assert_eq!(scene.state.member(NodeNumber(2)).map(|member| member.status), Some(MemberStatus::Drained));
        scene.pass(Timing::default().down_after * 3);
        assert_eq!(scene.grants.newly_silent(&scene.state, scene.now), []);
    }

    #[test]
    fn a_member_that_is_down_for_long_is_lost() {
        let timing = Timing::default();
        let mut scene = Scene::new();
        scene.state.apply(StateChange::Down { number: NodeNumber(2), incarnation: FIRST });
        scene.pass(timing.lose_after);
        assert_eq!(scene.grants.lost(scene.now), []);
        scene.pass(Duration::from_millis(50));
        assert_eq!(scene.grants.lost(scene.now), [NodeNumber(2)]);
    }

    #[test]
    fn a_loss_is_proposed_again_only_after_a_pause_or_for_a_new_failure() {
        let (mut scene, number) = (Scene::new(), NodeNumber(2));
        scene.grants.shortest.lose_after = Duration::ZERO;
        let proposals = |scene: &mut Scene| {
            scene.pass(Timing::default().heartbeat);
            let changes = scene.grants.due_changes(&scene.state, 1, scene.now);
            changes.iter().filter(|change| **change == StateChange::Lose { number }).count()
        };
        scene.state.apply(StateChange::Down { number, incarnation: FIRST });
        assert_eq!((0..15).map(|_| proposals(&mut scene)).sum::<usize>(), 2, "at once, and after 1.1 s");
        scene.state.apply(StateChange::Join { description: description(2), incarnation: FIRST });
        scene.state.apply(StateChange::Down { number, incarnation: FIRST });
        assert_eq!(proposals(&mut scene), 1);
    }

    /// A visit to the members would restore the entry that this test removes.
    #[test]
    fn a_renewal_visits_the_other_members_only_for_a_new_state_or_term() {
        let mut scene = Scene::new();
        let visits = |scene: &mut Scene, leadership| {
            scene.grants.heard.remove(&NodeNumber(1));
            assert_eq!(scene.renew(leadership), Verdict::Granted);
            scene.grants.heard.contains_key(&NodeNumber(1))
        };
        assert!(!visits(&mut scene, LEADS));
        scene.state.apply(StateChange::SetFeedLeader { number: Some(NodeNumber(2)) });
        assert!(visits(&mut scene, LEADS));
        assert!(visits(&mut scene, Leadership { term: Some(2), ..LEADS }));
    }

    #[test]
    fn a_member_that_is_lost_for_long_is_removed_unless_it_returns() {
        let mut scene = Scene::new();
        let wait = Duration::from_secs(2);
        scene.grants.shortest.remove_after = wait;
        let lose = |scene: &mut Scene| {
            scene.state.apply(StateChange::Down { number: NodeNumber(2), incarnation: FIRST });
            scene.state.apply(StateChange::Lose { number: NodeNumber(2) });
        };
        lose(&mut scene);
        scene.pass(wait);
        assert_eq!(scene.grants.forgotten(&scene.state, scene.now), []);
        scene.state.apply(StateChange::Join { description: description(2), incarnation: FIRST });
        scene.pass(wait);
        assert_eq!(scene.grants.forgotten(&scene.state, scene.now), [], "it came back");
        lose(&mut scene);
        scene.pass(wait);
        assert_eq!(scene.grants.forgotten(&scene.state, scene.now), []);
        scene.pass(Duration::from_millis(50));
        assert_eq!(scene.grants.forgotten(&scene.state, scene.now), [NodeNumber(2)]);
    }

    #[test]
    fn a_drained_member_is_removed_only_after_it_has_stopped() {
        let mut scene = Scene::new();
        let wait = Duration::from_secs(2);
        (scene.grants.shortest.remove_after, scene.grants.shortest.lose_after) = (wait, wait);
        scene.state.apply(StateChange::Drain { number: NodeNumber(2) });
        scene.state.apply(StateChange::Down { number: NodeNumber(2), incarnation: FIRST });
        scene.pass(wait);
        assert_eq!(scene.renew(LEADS), Verdict::Granted, "it is still running");
        scene.pass(wait - Duration::from_millis(50));
        assert_eq!(scene.grants.forgotten(&scene.state, scene.now), []);
        scene.pass(Duration::from_millis(50));
        assert_eq!(scene.grants.forgotten(&scene.state, scene.now), [NodeNumber(2)]);
        scene.state.apply(StateChange::Undrain { number: NodeNumber(2) });
        scene.pass(Duration::from_millis(50));
        assert_eq!(scene.grants.forgotten(&scene.state, scene.now), [], "the drain was cancelled");
    }

    #[test]
    fn the_lease_of_a_single_member_needs_no_end_until_others_are_expected() {
        let mut state = ClusterState::new(ClusterId([1; 16]), 2);
        state.apply(StateChange::Join { description: description(1), incarnation: FIRST });
        let alone = Leadership { votes_alone: true, ..LEADS };
        let mut grants = Grants::new(NodeNumber(1), Timing::default(), Instant::now());
        grants.update(alone, &state, Instant::now());
        assert!(grants.is_alone(alone, &state));
        grants.expect_others();
        assert!(!grants.is_alone(alone, &state));
    }
}
