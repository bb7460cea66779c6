use forebay_origin::{Feed, LearnedQuery};

use super::*;

const ROOM: RegistryLimits =
    RegistryLimits { queries: 2, bytes: 1 << 20, on_trust: 2, displaceable_after: Duration::from_secs(300) };

struct Leader {
    registry: QueryRegistry,
    now: Instant,
}

impl Leader {
    fn with(learned: &[&str]) -> Leader {
        let mut leader = Leader { registry: QueryRegistry::default(), now: Instant::now() };
        leader.set_learned(learned);
        leader
    }

    fn set_learned(&mut self, texts: &[&str]) {
        let group = |sql: &&str| LearnedQuery::new((*sql).to_owned(), Feed::Wal).into_group().expect("a group");
        let groups = Vec::from_iter(texts.iter().map(group));
        let learned = groups.iter().map(|group| (QueryDigest::of(&group.load), group, QueryState::Cached));
        self.registry.set_learned(learned, self.now);
    }

    fn want(&mut self, sql: &str, repeats: u64) -> Vec<Refusal> {
        let candidate = Candidate { sql: sql.to_owned(), repeats, refusal: None, cost_us: None };
        self.registry.add_candidates(vec![(QueryDigest::of(sql), candidate)], ROOM, self.now)
    }

    fn read(&mut self, sql: &str, usage: &Usage) {
        self.registry.add_usage(QueryDigest::of(sql), usage, self.now);
    }

    fn next(&self) -> Vec<&str> {
        self.registry.next(ROOM, self.now).into_iter().map(|(_, sql)| sql).collect()
    }

    fn leaving(&self) -> Vec<String> {
        self.registry.leaving(ROOM, self.now).collect()
    }
}

fn reads(reads: u64, misses: u64) -> Usage {
    Usage { reads, misses, loads: misses, load_us: 500 * misses, ..Usage::default() }
}

#[test]
fn the_most_wanted_queries_that_fit_come_first() {
    let mut leader = Leader::with(&[]);
    for (sql, repeats) in [("rare", 1), ("some", 2), ("most", 5), ("many", 2), ("many", 2)] {
        leader.want(sql, repeats);
    }
    assert_eq!(leader.next(), ["most", "many"]);
    let room = RegistryLimits { bytes: weight("most"), ..ROOM };
    assert_eq!(leader.registry.next(room, leader.now).len(), 1);
}

#[test]
fn the_reason_for_few_hits_names_their_cause() {
    for (invalidated, emptied, cause) in [
        (10, 0, "its parameters repeat too rarely"),
        (150, 0, "its rows change before they are read again"),
        (0, 30, "30 commits have removed all its results within 200 reads"),
    ] {
        let mut leader = Leader::with(&[]);
        leader.set_learned(&["a"]);
        for _ in 0..POOR_WINDOWS {
            leader.read("a", &Usage { invalidated, emptied, ..reads(200, 190) });
        }
        assert_eq!(leader.want("a", 9)[0].reason, format!("too few of its reads hit: {cause}"));
    }
}

#[test]
fn commits_do_not_keep_an_unused_query() {
    let mut leader = Leader::with(&[]);
    leader.set_learned(&["a"]);
    leader.now += UNUSED_FOR;
    leader.read("a", &Usage { emptied: 1, ..Usage::default() });
    assert_eq!(leader.leaving(), ["a"]);
}

#[test]
fn a_query_with_few_hits_leaves_and_waits_longer_each_time() {
    let mut leader = Leader::with(&[]);
    for wait in [FIRST_REFUSAL, 2 * FIRST_REFUSAL] {
        leader.set_learned(&["a"]);
        for misses in [200, 100, 190] {
            leader.read("a", &reads(200, misses));
            assert_eq!(leader.leaving(), [""; 0]);
        }
        leader.read("a", &reads(200, 170));
        assert_eq!(leader.leaving(), ["a"]);
        leader.set_learned(&[]);
        assert_eq!(leader.want("a", 9)[0].time_left, wait);
        assert_eq!(leader.next(), [""; 0]);
        leader.now += wait;
        assert!(leader.want("a", 9).is_empty());
        assert_eq!(leader.next(), ["a"]);
    }
}

#[test]
fn a_query_whose_loads_mostly_fail_leaves_with_the_error() {
    let mut leader = Leader::with(&["some", "most"]);
    let failing = |all| Usage { errors: 3, last_error: Some("denied".to_owned()), ..reads(all, 3) };
    leader.read("some", &failing(50));
    leader.read("most", &failing(4));
    assert_eq!(leader.leaving(), ["most"]);
    assert_eq!(leader.want("most", 1)[0].reason, "its loads fail: denied");
}

#[test]
fn an_outage_drops_no_query() {
    let mut leader = Leader::with(&["a"]);
    for _ in 0..100 {
        leader.read("a", &Usage { errors: 500, outage_errors: 500, ..reads(500, 500) });
        leader.now += FIRST_REFUSAL;
    }
    // The cache is empty afterwards.
    leader.read("a", &reads(200, 200));
    assert_eq!(leader.leaving(), [""; 0]);
}

#[test]
fn failures_between_hits_never_lengthen_the_wait() {
    let failures: [fn(&mut Leader); 3] = [
        |leader| leader.read("a", &Usage { errors: 5, ..reads(5, 5) }),
        |leader| leader.registry.refuse_unfollowed(QueryDigest::of("a"), "no table", leader.now),
        |leader| leader.registry.postpone(QueryDigest::of("a"), "locked", leader.now),
    ];
    let mut leader = Leader::with(&[]);
    for fail in failures.iter().cycle().take(9) {
        leader.set_learned(&["a"]);
        leader.read("a", &reads(2, 1));
        fail(&mut leader);
        assert_eq!(leader.want("a", 9)[0].time_left, SHORT_REFUSAL);
        // The failure lasts, and the cluster is slow to remove the query.
        leader.now += SHORT_REFUSAL;
        leader.set_learned(&["a"]);
        fail(&mut leader);
        assert_eq!(leader.leaving(), ["a"]);
        leader.set_learned(&[]);
        assert!(leader.want("a", 9).is_empty());
    }
}

#[test]
fn a_query_that_fails_again_without_a_hit_is_refused() {
    let mut leader = Leader::with(&[]);
    for wait in [SHORT_REFUSAL, FIRST_REFUSAL, 2 * FIRST_REFUSAL] {
        leader.set_learned(&["a"]);
        leader.read("a", &Usage { errors: 5, ..reads(5, 5) });
        leader.set_learned(&[]);
        assert_eq!(leader.want("a", 9)[0].time_left, wait);
        leader.now += wait;
    }
    leader.want("never cached", 9);
    leader.registry.refuse_unfollowed(QueryDigest::of("never cached"), "it uses now()", leader.now);
    assert_eq!(leader.want("never cached", 9)[0].time_left, FIRST_REFUSAL);
}

#[test]
fn an_unused_query_leaves_sooner_if_another_one_needs_its_room() {
    let mut leader = Leader::with(&["used", "unused"]);
    leader.now += ROOM.displaceable_after;
    leader.read("used", &reads(1, 0));
    assert_eq!(leader.leaving(), [""; 0]);
    leader.want("new", 2);
    assert_eq!(leader.leaving(), ["unused"]);
    leader.set_learned(&["used"]);
    leader.now += UNUSED_FOR;
    assert_eq!(leader.leaving(), ["used"]);
}

#[test]
fn a_flood_of_texts_displaces_no_learned_query_and_no_refusal() {
    let mut leader = Leader::with(&["learned"]);
    leader.want("refused", 2);
    leader.registry.refuse(QueryDigest::of("refused"), "no", leader.now);
    let flood = (0..5000).map(|number| number.to_string());
    let flood = flood.map(|sql| (QueryDigest::of(&sql), Candidate { sql, repeats: 1, refusal: None, cost_us: None }));
    leader.registry.add_candidates(flood.collect(), ROOM, leader.now);
    assert!(leader.registry.entries.len() <= 1 + ROOM.bytes / BYTES_BESIDE_TEXT);
    assert_eq!((leader.registry.learned().count(), leader.want("refused", 2).len()), (1, 1));
}

#[test]
fn the_list_has_the_saved_time_or_the_reason() {
    let mut leader = Leader::with(&["cached"]);
    leader.read("cached", &reads(110, 10));
    leader.want("once", 0);
    leader.want("wanted", 2);
    let listed = leader.registry.list(ROOM, leader.now);
    let lines = Vec::from_iter(listed.iter().map(|it| (&*it.sql, it.hits, it.saved_ms, it.reason.as_deref())));
    let waits = Some("it waits for its turn to be learned");
    assert_eq!(lines, [("cached", 100, 50, None), ("once", 0, 0, Some(NO_REPEATS)), ("wanted", 0, 0, waits)]);
}

#[test]
fn the_saved_time_is_that_of_hits_and_cheap_loads_without_forebays_own_work() {
    let mut leader = Leader::with(&["a", "b"]);
    let measured = Candidate { sql: "a".to_owned(), repeats: 1, refusal: None, cost_us: Some(2_000) };
    leader.registry.add_candidates(vec![(QueryDigest::of("a"), measured)], ROOM, leader.now);
    leader.read("a", &Usage { reverse_us: 30_000, ..reads(110, 10) });
    // The first load also opens a connection, and plans the query.
    leader.read("b", &Usage { load_us: 900_000, ..reads(1, 1) });
    leader.read("b", &reads(110, 10));
    leader.registry.add_shared_work(Duration::from_millis(140));
    let saved = Vec::from_iter(leader.registry.list(ROOM, leader.now).iter().map(|it| it.saved_ms));
    assert_eq!(saved, [200 + 15 - 30 - 70, 50 - 70]);
}

#[test]
fn a_query_with_few_hits_stays_if_its_loads_are_much_cheaper_than_its_own_runs() {
    let mut leader = Leader::with(&["slow to plan", "plain"]);
    for (sql, cost_us) in [("slow to plan", 1_500), ("plain", 700)] {
        let measured = Candidate { sql: sql.to_owned(), repeats: 1, refusal: None, cost_us: Some(cost_us) };
        leader.registry.add_candidates(vec![(QueryDigest::of(sql), measured)], ROOM, leader.now);
        for _ in 0..POOR_WINDOWS {
            leader.read(sql, &reads(200, 190));
        }
    }
    assert_eq!(leader.leaving(), ["plain"]);
}

#[test]
fn a_query_leaves_if_its_reverse_queries_cost_more_than_its_hits_save() {
    let mut leader = Leader::with(&["rare", "busy"]);
    for _ in 0..POOR_WINDOWS {
        leader.read("rare", &Usage { reverse_us: REVERSE_US_OF_WINDOW, ..reads(50, 1) });
        leader.read("busy", &Usage { reverse_us: REVERSE_US_OF_WINDOW, ..reads(5_000, 1) });
    }
    assert_eq!(leader.leaving(), ["rare"]);
}

#[test]
fn further_queries_wait_until_their_repeats_have_cost_as_much_as_learning() {
    let (mut leader, room) = (Leader::with(&["first", "second"]), RegistryLimits { queries: 10, ..ROOM });
    let mut offer = |sql: &str, repeats, cost_us| {
        let candidate = Candidate { sql: sql.to_owned(), repeats, refusal: None, cost_us: Some(cost_us) };
        leader.registry.add_candidates(vec![(QueryDigest::of(sql), candidate)], room, leader.now);
        Vec::from_iter(leader.registry.next(room, leader.now).into_iter().map(|(_, sql)| sql.to_owned()))
    };
    assert_eq!(offer("rare", 5, 100), [""; 0]);
    assert_eq!(offer("frequent", 60, 100), [""; 0], "it would pay for itself, but not for a round");
    assert_eq!(offer("expensive", 2, 40_000), ["expensive", "frequent"]);
    let listed = leader.registry.list(room, leader.now);
    let reason = listed.into_iter().find(|query| query.sql == "rare").and_then(|query| query.reason);
    assert_eq!(reason.as_deref(), Some("its repeats have cost the database less than learning it would"));
}

#[test]
fn equal_texts_are_listed_with_the_role_or_the_setting_that_differs() {
    let mut leader = Leader::with(&[]);
    for (sql, role, zone) in
        [("a", "ann", "UTC"), ("a", "bob", "UTC"), ("b", "ann", "UTC"), ("b", "ann", "CET"), ("c", "ann", "UTC")]
    {
        let settings = [("TimeZone".to_owned(), zone.to_owned())].into();
        leader.want(&Profile { role: role.to_owned(), settings, ..Profile::default() }.definition_of(sql), 1);
    }
    let texts = Vec::from_iter(leader.registry.list(ROOM, leader.now).into_iter().map(|query| query.sql));
    assert_eq!(texts, ["/* TimeZone CET */ b", "/* TimeZone UTC */ b", "/* role ann */ a", "/* role bob */ a", "c"]);
}
