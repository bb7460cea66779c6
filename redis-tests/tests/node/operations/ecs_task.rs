//! A node as a task of Amazon ECS: the settings that it takes from the task metadata endpoint. The
//! tests use a stand-in for the endpoint.

use std::io::{BufRead, BufReader, Write};
use std::net::{SocketAddr, TcpListener};
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::thread::{self, JoinHandle};

use forebay_redis_tests::cluster::node::TIMEOUT;
use forebay_redis_tests::process::{eventually, loopback};
use forebay_redis_tests::reply::Reply;
use forebay_redis_tests::server::{Forebay, ForebayOptions};

const TASK: &str = "arn:aws:ecs:eu-west-1:111122223333:task/shop/e9028f8d5d8e4f258373e7b93ce9a3c3";
const SUCCESSOR: &str = "arn:aws:ecs:eu-west-1:111122223333:task/shop/17a0b2c6d3f94d5c8e7f6a5b4c3d2e1f";

#[test]
fn an_ecs_task_keeps_its_node_id_without_its_disk() {
    let (first, successor) = (Endpoint::of_task(TASK), Endpoint::of_task(SUCCESSOR));
    let ids = [&first, &first, &successor].map(|endpoint| text(&start(endpoint, &[], None), "CLUSTER MYID"));
    assert_eq!(ids[0], ids[1], "the same task on a new disk has another id");
    assert_ne!(ids[0], ids[2]);
}

#[test]
fn zone_and_advertised_address_come_from_the_task_metadata() {
    let node = start(&Endpoint::of_task(TASK), &["--insecure"], Some("0.0.0.0"));
    assert_eq!(zone(&node), "eu-west-1b");
    assert_eq!(host(&node), "10.0.2.108");
}

/// On EC2 in host mode, ECS gives an empty string as the address.
#[test]
fn a_task_in_host_mode_has_its_zone_and_its_node_id() {
    let endpoint = Endpoint::saying(
        "200 OK",
        &format!(
            r#"{{"TaskARN": "{TASK}", "LaunchType": "EC2", "AvailabilityZone": "eu-west-1c",
            "Containers": [{{"Name": "forebay", "Networks": [{{"NetworkMode": "host", "IPv4Addresses": [""]}}]}}]}}"#
        ),
    );
    let node = start(&endpoint, &[], None);
    assert_eq!((zone(&node), host(&node)), ("eu-west-1c".to_owned(), "127.0.0.1".to_owned()));
    assert_eq!(text(&node, "CLUSTER MYID"), text(&start(&Endpoint::of_task(TASK), &[], None), "CLUSTER MYID"));
}

#[test]
fn flags_override_the_task_metadata() {
    let id = "5".repeat(40);
    let args = ["--node-id", &id, "--zone", "here", "--advertise", "cache.internal", "--insecure"];
    let node = start(&Endpoint::of_task(TASK), &args, Some("0.0.0.0"));
    assert_eq!((text(&node, "CLUSTER MYID"), zone(&node)), (id, "here".to_owned()));
    assert_eq!(host(&node), "cache.internal");
    // A node that binds a single address advertises it.
    assert_eq!(host(&start(&Endpoint::of_task(TASK), &[], None)), "127.0.0.1");
}

#[test]
fn a_node_starts_without_usable_task_metadata() {
    let mut ids = Vec::new();
    for endpoint in
        [Endpoint::silent(), Endpoint::saying("404 Not Found", "no such task"), Endpoint::saying("200 OK", "{}")]
    {
        let mut node = start(&endpoint, &[], None);
        ids.push(text(&node, "CLUSTER MYID"));
        assert_eq!(zone(&node), "");
        let output = node.process().output();
        assert_eq!(output.matches("cannot read this task's metadata from ECS").count(), 1, "{output}");
    }
    assert!(ids[0] != ids[1] && ids[1] != ids[2], "two nodes have the same id: {ids:?}");
}

// ---- helpers ------------------------------------------------------------------------------------

fn start(endpoint: &Endpoint, args: &[&str], bind: Option<&str>) -> Forebay {
    let url = format!("http://{}/v4/e9028f8d-0001", endpoint.address);
    let options = ForebayOptions {
        args: args.iter().map(ToString::to_string).collect(),
        env: vec![("ECS_CONTAINER_METADATA_URI_V4".to_owned(), url)],
        bind: bind.map(str::to_owned),
        ..ForebayOptions::default()
    };
    let node = Forebay::start(options).unwrap_or_else(|error| panic!("{error}"));
    assert!(eventually(TIMEOUT, || node.http_status("/ready") == Some(200)), "the node does not become ready");
    node
}

fn text(node: &Forebay, command: &str) -> String {
    let reply = node.connect().command(command);
    String::from_utf8_lossy(reply.text().unwrap_or_else(|| panic!("{command}: {reply}"))).into_owned()
}

fn zone(node: &Forebay) -> String {
    let info = text(node, "INFO server");
    let line = info.lines().find_map(|line| line.strip_prefix("availability_zone:"));
    line.unwrap_or_else(|| panic!("no zone in {info}")).trim().to_owned()
}

/// The host in the reply to CLUSTER SLOTS.
fn host(node: &Forebay) -> String {
    let slots = node.connect().command("CLUSTER SLOTS");
    let host = || -> Option<String> {
        let range = slots.items()?.first()?.items()?;
        let owner: &Reply = range.get(2)?;
        Some(String::from_utf8_lossy(owner.items()?.first()?.text()?).into_owned())
    };
    host().unwrap_or_else(|| panic!("no host in {slots}"))
}

/// A stand-in for the metadata endpoint, stopped on drop.
struct Endpoint {
    address: SocketAddr,
    should_stop: Arc<AtomicBool>,
    answering: Option<JoinHandle<()>>,
}

impl Endpoint {
    /// Describes the task `arn`, which has one container and an IP address of its own.
    fn of_task(arn: &str) -> Self {
        Self::saying(
            "200 OK",
            &format!(
                r#"{{"Cluster": "shop", "TaskARN": "{arn}", "Family": "forebay", "Revision": "3", "DesiredStatus": "RUNNING",
                "KnownStatus": "RUNNING", "Containers": [{{"DockerId": "e9028f8d-0001", "Name": "forebay", "Networks":
                [{{"NetworkMode": "awsvpc", "IPv4Addresses": ["10.0.2.108"], "IPv4SubnetCIDRBlock": "10.0.2.0/24"}}]}}],
                "LaunchType": "FARGATE", "AvailabilityZone": "eu-west-1b"}}"#
            ),
        )
    }

    fn saying(status: &str, body: &str) -> Self {
        let answer = format!(
            "HTTP/1.1 {status}\r\nContent-Type: application/json\r\nContent-Length: {}\r\n\r\n{body}",
            body.len()
        );
        Self::start(Some(answer))
    }

    /// Accepts connections and never replies.
    fn silent() -> Self {
        Self::start(None)
    }

    fn start(answer: Option<String>) -> Self {
        let listener = TcpListener::bind(loopback(0)).expect("a free port");
        let (address, should_stop) = (listener.local_addr().expect("it is bound"), Arc::new(AtomicBool::new(false)));
        let is_ended = Arc::clone(&should_stop);
        let answering = thread::spawn(move || {
            let mut unanswered = Vec::new();
            while let Ok((mut stream, _)) = listener.accept() {
                if is_ended.load(Ordering::SeqCst) {
                    return;
                }
                let Some(answer) = &answer else {
                    unanswered.push(stream);
                    continue;
                };
                let lines = BufReader::new(stream.try_clone().expect("a second handle")).lines();
                let request: Vec<String> = lines.map_while(Result::ok).take_while(|line| !line.is_empty()).collect();
                assert!(
                    request.first().is_some_and(|line| line == "GET /v4/e9028f8d-0001/task HTTP/1.1"),
                    "{request:?}"
                );
                stream.write_all(answer.as_bytes()).expect("the node reads the response");
            }
        });
        Self { address, should_stop, answering: Some(answering) }
    }
}

impl Drop for Endpoint {
    fn drop(&mut self) {
        self.should_stop.store(true, Ordering::SeqCst);
        // Wakes the accepting thread.
        drop(std::net::TcpStream::connect(self.address));
        let ended = self.answering.take().map(JoinHandle::join);
        if !thread::panicking() {
            assert!(ended.is_some_and(|ended| ended.is_ok()), "the node requested another path than that of the task");
        }
    }
}
