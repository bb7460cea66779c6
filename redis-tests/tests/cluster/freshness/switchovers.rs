//! A cluster follows its database from one primary to the next.

mod faults {
    use forebay_redis_tests::checker::switchovers::{self, Former, LIMIT, Route, WRITE_WINDOW};
    use forebay_redis_tests::cluster::balancer::Balancer;
    use forebay_redis_tests::cluster::node::{NodeProcess, TIMEOUT};
    use forebay_redis_tests::cluster::nodes::{Cluster, ClusterOptions};
    use forebay_redis_tests::database::Database;
    use forebay_redis_tests::process::{eventually, loopback};
    use forebay_redis_tests::reply::Reply;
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

    #[test]
    fn a_restarted_cluster_recognizes_its_former_primary() {
        let former =
            Database::start("CREATE TABLE users (id int PRIMARY KEY, name text); INSERT INTO users VALUES (1, 'Ann')");
        let (name, new) = (Balancer::before(vec![loopback(former.port())]), former.standby());
        let groups = "[[group]]\nname = 'user'\nkey = 'user:{id}'\nas = 'string'\n\
                      load = 'SELECT name FROM users WHERE id = $1'\ninvalidated_by = 'auto'";
        let url = format!("postgres://postgres@{}/postgres", name.address());
        let mut cluster = Cluster::start(ClusterOptions::default().in_front_of(&url, groups));
        let await_value = |cluster: &Cluster, value: &str| {
            cluster.running().for_each(|node| node.connect().await_reply("FOREBAY.SYNC", &Reply::ok()));
            cluster.nodes[0].connect().await_reply("GET user:1", &Reply::bulk(value));
        };
        await_value(&cluster, "Ann");
        new.sql("SELECT pg_promote()");
        new.sql("UPDATE users SET name = 'Eva'");
        name.lead_to(loopback(new.port()));
        await_value(&cluster, "Eva");
        await_value(&cluster, "Eva");

        cluster.nodes.iter_mut().for_each(NodeProcess::kill);
        name.lead_to(loopback(former.port()));
        cluster.nodes.iter_mut().for_each(NodeProcess::start);
        assert!(eventually(TIMEOUT, || cluster.running().any(|node| node.output().contains("former primary again"))));
        name.lead_to(loopback(new.port()));
        await_value(&cluster, "Eva");
    }
}
