//! The cluster port has only database 0, and refuses other databases as Redis Cluster does.

use std::net::SocketAddr;

use forebay_redis_tests::cluster::node::TIMEOUT;
use forebay_redis_tests::connection::Connection;
use forebay_redis_tests::process::{eventually, free_ports};
use forebay_redis_tests::reply::Reply;
use forebay_redis_tests::server::{Forebay, ForebayOptions, RedisServer};

const COMMANDS: &str = "SELECT 3; SELECT 0; SELECT -1; SELECT 16; SELECT x; SELECT 99999999999
    SET {a}1 v; MOVE {a}1 1; MOVE {a}1 0; MOVE {a}1 x; SWAPDB 0 1; SWAPDB 0 0
    COPY {a}1 {a}2 DB 3; COPY {a}1 {a}2 DB -1; COPY {a}1 {a}2 DB x; COPY {a}1 {a}2 DB 0; COPY {a}1 {a}2 REPLACE
    MULTI; SELECT 3; INCR {a}n; MOVE {a}1 1; SWAPDB 0 1; INCR {a}n; COPY {a}1 {a}3 DB 1; EXEC
    MULTI; MOVE {a}1 1; EXEC
    MULTI; SELECT 0; GET {a}1; EXEC";

mod ecosystem {
    use super::*;

    #[test]
    fn the_cluster_port_refuses_what_redis_cluster_refuses() {
        let [bus] = free_ports();
        let redis = RedisServer::start(&["--cluster-enabled", "yes", "--cluster-port", &bus.to_string()]);
        let redis = redis.unwrap_or_else(|error| panic!("{error}"));
        let mut reference = redis.connect();
        assert_eq!(reference.command("CLUSTER ADDSLOTSRANGE 0 16383"), Reply::ok());
        let node = Forebay::start(ForebayOptions::default()).unwrap_or_else(|error| panic!("{error}"));
        let direct = SocketAddr::new(node.address().ip(), node.ports().direct);
        let mut client = Connection::open(direct).expect("the cluster port accepts");
        assert!(eventually(TIMEOUT, || reference.command("CLUSTER INFO").words().contains("cluster_state:ok")));
        for command in COMMANDS.split([';', '\n']).map(str::trim) {
            assert_eq!(client.command(command).to_string(), reference.command(command).to_string(), "{command}");
        }
        // The open port has all databases.
        let mut open = node.connect();
        let replies = ["MOVE {a}1 3", "SELECT 3", "GET {a}1"].map(|command| open.command(command));
        assert_eq!(replies, [Reply::Integer(1), Reply::ok(), Reply::bulk("v")]);
    }
}
