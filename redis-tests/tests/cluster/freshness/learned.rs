//! `FOREBAY.QUERY` in a cluster.

use forebay_redis_tests::checker::psql::Psql;
use forebay_redis_tests::cluster::nodes::{Cluster, ClusterOptions};
use forebay_redis_tests::connection::Connection;
use forebay_redis_tests::database::Database;
use forebay_redis_tests::generated::{Group, ROLE, World};
use forebay_redis_tests::learned::Answer;
use forebay_redis_tests::reply::Reply;
use forebay_redis_tests::sizes;

use crate::postgres::feeds::sync::SYNC;
use crate::postgres::queries::learned::{NAME, ONE, SCHEMA};

#[test]
fn every_result_of_random_queries_equals_that_in_psql() {
    let database = Database::start_with(ROLE, &[("jit", "off")]);
    let url = database.url().replace("postgres@", "app@");
    let options = ClusterOptions::with(&format!("--origin {url} --origin-load-timeout 30s --queries"));
    let cluster = Cluster::start(ClusterOptions { nodes: 1, ..options });
    let (mut client, mut admin, mut app) = (cluster.nodes[0].connect(), Psql::open(&database.url()), Psql::open(&url));
    let (mut cached, mut compared) = (0, 0);
    for number in 0.. {
        let mut world = World::new(sizes::seed(), number, 16).with_arrays();
        admin.run(&world.creation()).expect("the database answers");
        let prepare = |group: &Group| format!("PREPARE {} AS {};", group.name, group.truth());
        app.run(&world.groups.iter().map(prepare).collect::<String>());
        let first = Vec::from_iter(world.groups.iter().map(|group| group.parameters().remove(0)));
        let queries = Vec::from_iter(world.groups.iter().zip(&first).map(|(group, first)| (&*group.load, &**first)));
        cached += client.learn(&queries).iter().filter(|answer| answer.rows().is_some()).count();
        for step in 0..5 {
            if admin.run(&world.largest_view()).expect("the database answers")[0].len() > 2 {
                break;
            }
            compared += world.groups.iter().map(|group| compare(&mut client, &mut app, group)).sum::<usize>();
            admin.run(&(world.writes() + &if step == 2 { world.migration() } else { String::new() }));
            client.await_reply(SYNC, &Reply::ok());
        }
        admin.run(&world.removal()).expect("the database answers");
        if 8 * cached >= sizes::queries() && compared > 0 {
            return println!("{cached} of {} queries were cached, {compared} results compared", 16 * (number + 1));
        }
    }
}

/// Returns the number of results that came from the cache.
fn compare(client: &mut Connection, app: &mut Psql, group: &Group) -> usize {
    let (mut compared, truths) = (0, app.run(&group.executions()).expect("the database answers"));
    for (parameters, truth) in group.parameters().iter().zip(truths) {
        if let Some(rows) = client.query(&group.load, parameters).rows() {
            let rows: Vec<[Option<String>; 1]> = serde_json::from_str(rows).expect("rows of one column");
            let value = rows.first().and_then(|[value]| value.as_deref()).unwrap_or("nil");
            assert_eq!(value, truth, "{} with {parameters}", group.load);
            compared += 1;
        }
    }
    compared
}

mod faults {
    use super::*;

    #[test]
    fn all_processes_answer_a_learned_query_before_and_after_a_failover() {
        let database = Database::start(SCHEMA);
        let mut cluster = Cluster::start(ClusterOptions::with(&format!("--origin {} --queries", database.url())));
        cluster.add_frontend(&[0, 1, 2]);
        let mut frontend = cluster.frontends[0].connect();
        let Answer::Rows { digest, .. } = frontend.learn(&[(NAME, ONE)]).remove(0) else { panic!("it is not cached") };
        let assert_fresh = |cluster: &Cluster, name: &str| {
            let mut clients = Vec::from_iter(cluster.running().chain(&cluster.frontends).map(|node| node.connect()));
            for round in 0..3 {
                database.sql(&format!("UPDATE users SET name = '{name}{round}'"));
                clients[round].await_reply(SYNC, &Reply::ok());
                for (client, id) in clients.iter_mut().zip([1, 2, 3, 1]) {
                    assert_eq!(client.await_rows(&digest, &format!(r#"["{id}"]"#)), format!(r#"[["{name}{round}"]]"#));
                }
            }
        };
        assert_fresh(&cluster, "before");
        assert!(frontend.command("FOREBAY.QUERIES").to_string().contains(NAME));

        let follows = |node: &usize| cluster.nodes[*node].info("forebay", "feed_wal").as_deref() == Some("following");
        let feed_leader = (0..3).find(follows).expect("a node follows the feed");
        cluster.nodes[feed_leader].kill();
        assert_fresh(&cluster, "after");
        assert_eq!(frontend.await_rows("SELECT count(*) FROM teams", "[]"), r#"[["2"]]"#);
    }
}
