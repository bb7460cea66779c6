//! A random simulation of an owner, the nodes with key leases, and everything that may happen
//! between them. No read may return an older value than a client had seen before the read began.

use std::sync::Arc;
use std::time::{Duration, Instant};

use forebay_cluster::NodeNumber;
use forebay_resp::{Args, Protocol};
use rand::rngs::StdRng;
use rand::{RngExt, SeedableRng};

use super::grants::DueRevocation;
use super::{Asker, CachedReplies, Found, Grants, Revocation, Wanted};
use crate::replication::copy_lease::{CopyLease, LONGEST};

const KEY: (u16, u16, &[u8]) = (7, 0, b"key");
const HOLDERS: usize = 3;

/// The length of the owner's own lease.
const LEASE: Duration = Duration::from_millis(700);

/// The steps of one simulation.
const STEPS: usize = 3000;

/// A cluster with one key. Its value is a number that every write raises by one.
struct World {
    random: StdRng,
    base: Instant,
    /// The time since `base`, by the owner's clock.
    now: Duration,
    owner: Owner,
    holders: Vec<Holder>,
    value: u64,
    /// The highest value that a client has seen. A call that begins now must not return a lower
    /// one.
    known: u64,
    messages: Vec<Message>,
    /// The owner's replies that wait until a revocation is over.
    delayed_replies: Vec<(Arc<Revocation>, DelayedReply)>,
    seen: Seen,
    /// The rule that the simulation breaks, if any.
    without: Option<Rule>,
    /// Describes a reader that got an older value than it should have.
    violation: Option<String>,
}

/// The rules that the proof in [`super`] needs.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Rule {
    /// The owner's replies wait until the revocation is over.
    Wait,
    /// A node caches no reply that it had requested before a revocation.
    Void,
    /// The speeds of two clocks differ by no more than `DRIFT` allows.
    Drift,
    /// Key leases end before the owner's own lease.
    Lease,
}

struct Owner {
    grants: Grants,
    /// Rises with each new owner.
    number: u32,
    lease_until: Duration,
    phase: Phase,
}

enum Phase {
    Serves,
    /// The owner has frozen the slot, and waits for these revocations.
    HandsOver(Vec<Arc<Revocation>>),
    /// The owner's own lease is no longer renewed.
    CutOff,
    Dead,
}

struct Holder {
    copies: CachedReplies,
    /// The speed of its clock, and the time by which it is ahead, compared with the owner's clock.
    rate: f64,
    ahead: Duration,
}

/// A read that a node has forwarded. The reply must not be lower than `least`.
#[derive(Clone, Copy)]
struct Read {
    holder: usize,
    sent: Instant,
    least: u64,
}

enum Message {
    Request(Read),
    Answer { read: Read, value: u64, lasts: Option<Duration> },
    Revocation { due: DueRevocation, owner: u32 },
    Revoked { due: DueRevocation, owner: u32 },
}

enum DelayedReply {
    Acknowledgement { value: u64 },
    OwnRead { value: u64 },
    Answer(Message),
}

/// Counts of events. They show that the simulations reached the interesting cases.
#[derive(Debug, Default)]
struct Seen {
    copied: u64,
    waits: u64,
    late_grants: u64,
    hand_overs: u64,
    deaths: u64,
}

impl World {
    fn new(seed: u64, without: Option<Rule>) -> World {
        let mut random = StdRng::seed_from_u64(seed);
        let holder = |random: &mut StdRng| Holder {
            copies: CachedReplies::default(),
            // `DRIFT` allows a difference of one part in twenty.
            rate: if without == Some(Rule::Drift) { 0.8 } else { random.random_range(0.955..1.045) },
            ahead: Duration::from_millis(random.random_range(0..1000)),
        };
        let holders = (0..HOLDERS).map(|_| holder(&mut random)).collect();
        World {
            random,
            base: Instant::now(),
            now: Duration::ZERO,
            owner: Owner { grants: Grants::default(), number: 0, lease_until: LEASE, phase: Phase::Serves },
            holders,
            value: 0,
            known: 0,
            messages: Vec::new(),
            delayed_replies: Vec::new(),
            seen: Seen::default(),
            without,
            violation: None,
        }
    }

    fn step(&mut self) {
        match self.random.random_range(0..100) {
            0..30 => self.read_at_a_holder(),
            30..38 => self.read_at_the_owner(),
            38..42 => self.write(),
            42..80 => self.deliver(),
            80..98 => self.wait(),
            98 if self.random.random_bool(0.3) => self.freeze(),
            99 if self.random.random_bool(0.1) => self.owner.phase = Phase::Dead,
            99 if self.random.random_bool(0.2) && self.serves() => self.owner.phase = Phase::CutOff,
            _ => {}
        }
        self.send_due();
        self.succeed();
    }

    fn clock(&self) -> Instant {
        self.base + self.now
    }

    fn clock_of(&self, holder: usize) -> Instant {
        let Holder { rate, ahead, .. } = self.holders[holder];
        self.base + ahead + self.now.mul_f64(rate)
    }

    fn serves(&self) -> bool {
        matches!(self.owner.phase, Phase::Serves | Phase::CutOff) && self.now < self.owner.lease_until
    }

    fn read_at_a_holder(&mut self) {
        let holder = self.random.random_range(0..HOLDERS);
        let now = self.clock_of(holder);
        match self.holders[holder].copies.find_at(&wanted(), || now) {
            Found::Reply(reply) => {
                self.seen.copied += 1;
                self.check_read(number(&reply), self.known);
            }
            Found::Ended { .. } | Found::Nothing if self.messages.len() < 12 => {
                self.messages.push(Message::Request(Read { holder, sent: now, least: self.known }));
            }
            Found::Ended { .. } | Found::Nothing => {}
        }
    }

    fn read_at_the_owner(&mut self) {
        if self.serves() {
            self.reply(DelayedReply::OwnRead { value: self.value });
        }
    }

    fn write(&mut self) {
        if self.serves() {
            self.value += 1;
            self.owner.grants.changed_at(KEY.1, KEY.2, self.clock());
            self.reply(DelayedReply::Acknowledgement { value: self.value });
        }
    }

    /// Sends a reply of the owner, or delays it until a revocation is over.
    fn reply(&mut self, reply: DelayedReply) {
        match self.owner.grants.under_way(KEY.0, KEY.1, KEY.2) {
            Some(revocation) if self.without != Some(Rule::Wait) => {
                self.seen.waits += 1;
                self.delayed_replies.push((revocation, reply));
            }
            Some(_) | None => self.send(reply),
        }
    }

    fn send(&mut self, reply: DelayedReply) {
        match reply {
            DelayedReply::Acknowledgement { value } | DelayedReply::OwnRead { value } => {
                self.known = self.known.max(value)
            }
            DelayedReply::Answer(answer) => self.messages.push(answer),
        }
    }

    fn send_due(&mut self) {
        let (over, rest) =
            std::mem::take(&mut self.delayed_replies).into_iter().partition(|(revocation, _)| revocation.is_over());
        self.delayed_replies = rest;
        let over: Vec<(Arc<Revocation>, DelayedReply)> = over;
        over.into_iter().for_each(|(_, reply)| self.send(reply));
        if !matches!(self.owner.phase, Phase::Dead) {
            let number = self.owner.number;
            let due = self.owner.grants.take_due().into_iter();
            self.messages.extend(due.map(|due| Message::Revocation { due, owner: number }));
        }
    }

    /// Takes a random message, however old, and delivers or loses it.
    fn deliver(&mut self) {
        if self.messages.is_empty() {
            return;
        }
        let at = self.random.random_range(0..self.messages.len());
        let message = self.messages.swap_remove(at);
        let is_lost = self.random.random_bool(0.05);
        match message {
            _ if is_lost => {}
            Message::Request(read) if self.serves() => {
                let (now, asker) = (self.clock(), Asker { node: node(read.holder), served: 0 });
                let most = if self.without == Some(Rule::Lease) { LONGEST } else { self.owner.lease_until - self.now };
                let lasts = self.owner.grants.offer(KEY, asker, 1, || most, 0, || now);
                self.reply(DelayedReply::Answer(Message::Answer { read, value: self.value, lasts }));
            }
            Message::Request(_) => {}
            Message::Answer { read, value, lasts } => {
                if let Some(lasts) = lasts {
                    let now = self.clock_of(read.holder);
                    let mut grant = CopyLease { sent: read.sent, lasts };
                    if self.without == Some(Rule::Void) {
                        // The lease ends at the same time, but the reply seems to have been
                        // requested just now.
                        let left = grant.end().saturating_duration_since(now);
                        grant = CopyLease { sent: now, lasts: left.mul_f64(20.0 / 19.0) };
                    }
                    let copies = &self.holders[read.holder].copies;
                    let before = copies.keys();
                    copies.keep_at(&wanted(), value.to_string().as_bytes(), grant, now);
                    self.seen.late_grants += u64::from(before == 0 && copies.keys() == 0 && grant.end() > now);
                }
                self.check_read(value, read.least);
            }
            Message::Revocation { due, owner } => {
                let holder = due.holder.0 as usize;
                let now = self.clock_of(holder);
                let _served = self.holders[holder].copies.drop_lease_at(due.db, &due.name, || now);
                self.messages.push(Message::Revoked { due, owner });
            }
            Message::Revoked { due, owner } if owner == self.owner.number => self.owner.grants.confirm(&due, 1),
            Message::Revoked { .. } => {}
        }
    }

    fn wait(&mut self) {
        let longest = if self.random.random_bool(0.05) { 300_000 } else { 5_000 };
        self.now += Duration::from_micros(self.random.random_range(1..longest));
        if !matches!(self.owner.phase, Phase::Dead) {
            if self.random.random_bool(0.7) && !matches!(self.owner.phase, Phase::CutOff) {
                self.owner.lease_until = self.now + LEASE;
            }
            let _next = self.owner.grants.end_expired(self.clock());
        }
    }

    /// The owner begins to hand its slot over.
    fn freeze(&mut self) {
        if self.serves() {
            self.owner.grants.changed_slot_at(KEY.0, None, self.clock());
            self.owner.phase = Phase::HandsOver(self.owner.grants.all_under_way());
        }
    }

    /// Another node becomes owner as soon as that is allowed.
    fn succeed(&mut self) {
        match &self.owner.phase {
            Phase::HandsOver(revocations) if revocations.iter().all(|revocation| revocation.is_over()) => {
                self.seen.hand_overs += 1;
            }
            Phase::Dead | Phase::CutOff if self.now >= self.owner.lease_until => self.seen.deaths += 1,
            Phase::Dead | Phase::CutOff | Phase::HandsOver(_) | Phase::Serves => return,
        }
        let number = self.owner.number + 1;
        self.owner = Owner { grants: Grants::default(), number, lease_until: self.now + LEASE, phase: Phase::Serves };
        // The former owner never sends the replies that still wait for a revocation.
        self.delayed_replies.retain(|(revocation, _)| revocation.is_over());
    }

    fn check_read(&mut self, value: u64, least: u64) {
        if value < least {
            self.violation = Some(format!("a reader gets {value}, but another client has seen {least}"));
        }
        self.known = self.known.max(value);
    }
}

fn wanted() -> Wanted<'static> {
    const GET: &[&[u8]; 2] = &[b"GET", KEY.2];
    Wanted { db: KEY.1, key: KEY.2, args: Args::from(GET), protocol: Protocol::Resp2 }
}

fn node(holder: usize) -> NodeNumber {
    NodeNumber(u32::try_from(holder).expect("a small number"))
}

fn number(reply: &[u8]) -> u64 {
    std::str::from_utf8(reply).expect("digits").parse().expect("a number")
}

#[test]
fn no_reader_gets_an_older_value_than_others_have_seen() {
    let mut seen = Seen::default();
    for seed in 0..200 {
        println!("seed {seed}");
        let mut world = World::new(seed, None);
        (0..STEPS).for_each(|_| world.step());
        assert_eq!(world.violation, None);
        seen.copied += world.seen.copied;
        seen.waits += world.seen.waits;
        seen.late_grants += world.seen.late_grants;
        seen.hand_overs += world.seen.hand_overs;
        seen.deaths += world.seen.deaths;
    }
    println!("{seen:?}");
    let Seen { copied, waits, late_grants, hand_overs, deaths } = seen;
    assert!(copied > 10_000 && waits > 1_000 && late_grants > 50 && hand_overs > 100 && deaths > 50);
}

/// Shows that each rule is needed, and that the simulation detects when one is broken.
#[test]
fn if_any_rule_is_broken_a_reader_gets_an_old_value() {
    for rule in [Rule::Wait, Rule::Void, Rule::Drift, Rule::Lease] {
        let is_found = (0..400).any(|seed| {
            let mut world = World::new(seed, Some(rule));
            (0..STEPS).any(|_| {
                world.step();
                world.violation.is_some()
            })
        });
        assert!(is_found, "no reader gets an old value without the rule {rule:?}");
    }
}

#[test]
fn a_lease_is_granted_only_if_the_key_is_hot_and_the_lease_is_long_enough() {
    let (grants, now) = (Grants::default(), Instant::now());
    let asker = Asker { node: NodeNumber(1), served: 0 };
    let offer = |asker, most| grants.offer(KEY, asker, 10, || most, 0, || now);
    assert!((0..9).all(|_| offer(asker, LONGEST).is_none()));
    assert_eq!(offer(asker, 2 * LONGEST), Some(LONGEST));
    assert_eq!(offer(asker, LONGEST / 2), Some(LONGEST / 2));
    assert_eq!(offer(asker, Duration::from_millis(1)), None);
    assert_eq!((grants.hot_keys(), grants.given()), (1, 2));
    // The longer of two leases counts.
    assert_eq!(grants.end_expired(now + LONGEST / 2), Some(now + LONGEST));
    assert_eq!(grants.end_expired(now + LONGEST), None);
    assert_eq!(grants.hot_keys(), 0);
    // Reads that were answered from caches keep a key hot.
    let other = (8, 0, &b"other"[..]);
    assert!(grants.offer(other, Asker { served: 9, ..asker }, 10, || LONGEST, 0, || now).is_some());
}

#[test]
fn no_lease_is_granted_right_after_a_revocation() {
    let (grants, now) = (Grants::default(), Instant::now());
    let asker = Asker { node: NodeNumber(1), served: 1000 };
    assert!(grants.offer(KEY, asker, 10, || LONGEST, 0, || now).is_some());
    grants.changed_at(KEY.1, KEY.2, now);
    let due = grants.take_due();
    let revocation = grants.under_way(KEY.0, KEY.1, KEY.2).expect("it is revoked");
    assert!(grants.take_due().is_empty(), "each node is asked once");
    assert!(grants.offer(KEY, asker, 10, || LONGEST, 0, || now).is_none() && !revocation.is_over());
    grants.confirm(&due[0], 1);
    assert!(revocation.is_over() && grants.under_way(KEY.0, KEY.1, KEY.2).is_none());
    assert!(grants.offer(KEY, asker, 10, || LONGEST, 0, || now).is_none());
    assert!(grants.offer(KEY, asker, 10, || LONGEST, 0, || now + super::PAUSE).is_some());
}

#[test]
fn flushing_revokes_the_leases_of_the_flushed_keys_only() {
    let (grants, now) = (Grants::default(), Instant::now());
    let asker = Asker { node: NodeNumber(1), served: 1000 };
    let keys: [(u16, u16, &[u8]); 3] = [(7, 0, b"a"), (7, 1, b"a"), (8, 0, b"b")];
    for key in keys {
        assert!(grants.offer(key, asker, 10, || LONGEST, 0, || now).is_some());
    }
    let under_way = || keys.map(|(slot, db, name)| grants.under_way(slot, db, name).is_some());
    grants.changed_slot_at(7, Some(1), now);
    assert_eq!(under_way(), [false, true, false]);
    grants.changed_slot_at(7, None, now);
    assert_eq!(under_way(), [true, true, false]);
    assert_eq!(grants.all_under_way().len(), 2);
    assert_eq!(grants.end_expired(now + LONGEST), None);
    assert!(under_way().iter().all(|is| !is) && grants.all_under_way().is_empty());
}
