//! A cluster follows its database from one primary to the next.

mod faults {
    use forebay_redis_tests::checker::switchovers::{self, Former, LIMIT, Route, WRITE_WINDOW};
    use forebay_redis_tests::sizes;

    const ALL: [Former; 3] = [Former::ReadOnly, Former::Writable, Former::Gone];

    fn assert_follows(route: Route, formers: &[Former]) {
        let report = switchovers::check(route, formers, sizes::check_time(0) / 3);
        println!("{route:?}: {report:?}");
        assert!(report.oldest <= LIMIT && report.wrong_syncs.is_empty());
        assert!(report.lost.is_empty() && report.left_behind.1 <= WRITE_WINDOW);
        assert!(report.reads > 1000 && report.syncs > 10 && report.writes > 10, "too few requests for a check");
    }

    #[test]
    fn a_cluster_follows_a_name() {
        assert_follows(Route::Name, &ALL);
    }

    #[test]
    #[ignore = "long: run it by make test-long"]
    fn a_cluster_follows_a_pooler() {
        assert_follows(Route::Pooler, &ALL);
    }

    #[test]
    #[ignore = "long: run it by make test-long"]
    fn a_cluster_follows_a_list_of_hosts() {
        assert_follows(Route::Hosts, &ALL);
    }
}
