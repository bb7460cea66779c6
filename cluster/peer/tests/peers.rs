//! Both ends of a connection between nodes, over loopback.

use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use forebay_peer::listener::PeerPort;
use forebay_peer::{
    Access, Answer, CallError, Caller, Failures, Hello, MAX_CALL, MAX_CONTENT, PeerHandler, PeerService, PeerStream,
    PeerStreamError, Peers, TIMED_EVERY, Traffic,
};
use forebay_slots::{ClusterId, Incarnation, NodeNumber};
use tokio::net::TcpListener;
use tokio::runtime::{Builder, Handle, Runtime};
use tokio::sync::oneshot;
use tokio_util::sync::CancellationToken;
use tonic::service::Routes;

/// The longest that a test waits for anything.
const DEADLINE: Duration = Duration::from_secs(30);

const CLUSTER: ClusterId = ClusterId([7; 16]);

/// The member that `serve` starts.
const SERVER: NodeNumber = NodeNumber(2);

fn hello(cluster: ClusterId, number: u32) -> Hello {
    Hello { cluster, number: Some(NodeNumber(number)), incarnation: Incarnation(u64::from(number)), epoch: 1 }
}

/// Echoes requests and frames. Some requests have special replies.
struct Echo;

impl PeerHandler for Echo {
    fn serve(&self, caller: &Caller, epoch: u64, request: Bytes, answer: Answer) {
        assert_eq!((caller.number, epoch), (Some(NodeNumber(1)), 5));
        match &request[..] {
            b"later" => {
                tokio::spawn(async move {
                    tokio::task::yield_now().await;
                    answer.send(b"now");
                });
            }
            b"never" => drop(answer),
            large if large.len() > MAX_CONTENT => answer.send_parts(vec![request]),
            b"too much" => answer.send(&vec![0; MAX_CALL + 1]),
            _ => answer.send(&request),
        }
    }

    fn stream(&self, caller: &Caller, mut stream: PeerStream) -> Result<(), String> {
        if caller.number == Some(NodeNumber(9)) {
            return Err("no streams of node 9".to_owned());
        }
        tokio::spawn(async move {
            while let Some(frame) = stream.incoming.recv().await {
                if stream.outgoing.send(frame).await.is_err() {
                    return;
                }
            }
        });
        Ok(())
    }
}

/// A node on a runtime of its own. Ending it closes its connections too.
struct Server(Option<Runtime>);

impl Server {
    fn end(&mut self) {
        if let Some(runtime) = self.0.take() {
            runtime.shutdown_background();
        }
    }
}

impl Drop for Server {
    fn drop(&mut self) {
        self.end();
    }
}

async fn serve() -> (String, Server) {
    let runtime = Builder::new_multi_thread().worker_threads(1).enable_all().build().expect("a runtime");
    let (bound, address) = oneshot::channel();
    runtime.spawn(async move {
        let listener = TcpListener::bind("127.0.0.1:0").await.expect("a port");
        bound.send(listener.local_addr().expect("bound").to_string()).expect("the test waits for it");
        let service = PeerService::new(Arc::new(Echo));
        service.introduction()(hello(CLUSTER, 2));
        let port = PeerPort::new(Routes::new(service.into_server()), &Access::default());
        port.serve(listener.into(), CancellationToken::new()).await;
    });
    (address.await.expect("bound"), Server(Some(runtime)))
}

fn peers(cluster: ClusterId, number: u32) -> Peers {
    let peers = Peers::new(Handle::current(), 0, Access::default(), || true);
    peers.introduce(hello(cluster, number));
    peers
}

async fn within<T>(future: impl Future<Output = T>) -> T {
    tokio::time::timeout(DEADLINE, future).await.expect("in time")
}

#[tokio::test]
async fn every_call_gets_its_own_reply() {
    let (address, _server) = serve().await;
    let peers = peers(CLUSTER, 1);
    let calls: Vec<_> = (0..10_000u32)
        .map(|number| match number % 3 {
            0 => (b"later".to_vec(), peers.call(&address, 5, b"later", false)),
            _ => (number.to_le_bytes().to_vec(), peers.call(&address, 5, &number.to_le_bytes(), false)),
        })
        .collect();
    for (asked, call) in calls {
        let expected = if asked == b"later" { b"now".to_vec() } else { asked };
        assert_eq!(within(call).await.expect("answered"), expected);
    }
}

#[tokio::test]
async fn calls_get_their_own_replies_even_if_some_span_several_messages() {
    let (address, _server) = serve().await;
    let peers = peers(CLUSTER, 1);
    let sizes = [10, MAX_CONTENT, 3 * MAX_CONTENT + 5, 0, MAX_CONTENT - 12, 2 * MAX_CONTENT, 10];
    let contents: Vec<Vec<u8>> = (1..).zip(sizes).map(|(number, size)| vec![number; size]).collect();
    let calls: Vec<_> = contents.iter().map(|content| peers.call(&address, 5, content, false)).collect();
    for (content, call) in contents.iter().zip(calls) {
        assert!(within(call).await.expect("answered") == content[..]);
    }
}

#[tokio::test]
async fn a_call_above_the_limit_is_refused_and_breaks_nothing() {
    let (address, _server) = serve().await;
    let peers = peers(CLUSTER, 1);
    let pending = peers.call(&address, 5, b"later", false);
    assert_eq!(
        within(peers.call(&address, 5, &vec![0; MAX_CALL + 1], false)).await,
        Err(CallError::TooLarge(MAX_CALL + 1))
    );
    assert_eq!(within(peers.call(&address, 5, b"too much", false)).await.as_deref(), Ok(&b""[..]));
    assert_eq!(within(pending).await.as_deref(), Ok(&b"now"[..]));
}

#[tokio::test]
async fn calls_are_counted_with_their_messages_and_failures() {
    /// A call's number and length.
    const HEADER: u64 = 12;
    let (address, mut server) = serve().await;
    let peers = peers(CLUSTER, 1);
    let calls = 2 * TIMED_EVERY;
    for _ in 0..calls {
        within(peers.call(&address, 5, b"abc", false)).await.expect("answered");
    }
    let counts = &peers.counts()[&address];
    let traffic = Traffic { messages: calls, bytes: calls * (HEADER + 3) };
    assert_eq!((counts.calls, counts.pending, counts.sent, counts.received), (calls, 0, traffic, traffic));
    assert_eq!((counts.round_trips.counts.iter().sum::<u64>(), counts.failures), (2, Failures::default()));

    let pending = peers.call(&address, 5, b"never", false);
    within(peers.call(&address, 5, b"b", false)).await.expect("answered");
    assert_eq!(peers.counts()[&address].pending, 1);
    server.end();
    assert_eq!(within(pending).await, Err(CallError::Broken));
    within(peers.call(&address, 5, &vec![0; MAX_CALL + 1], false)).await.expect_err("too large");
    within(peers.call("no address", 5, b"a", false)).await.expect_err("unreachable");
    let counts = peers.counts();
    assert_eq!((counts[&address].calls, counts[&address].pending), (calls + 3, 0));
    assert_eq!(counts[&address].failures, Failures { broken: 1, too_large: 1, ..Failures::default() });
    assert_eq!(counts["no address"].failures, Failures { unreachable: 1, ..Failures::default() });
}

#[tokio::test]
async fn only_calls_that_were_sent_before_the_node_ended_are_uncertain() {
    let (address, mut server) = serve().await;
    let peers = peers(CLUSTER, 1);
    assert_eq!(within(peers.call(&address, 5, b"a", false)).await.as_deref(), Ok(&b"a"[..]));
    let pending = peers.call(&address, 5, b"never", false);
    // This call follows `pending` on the same stream. So its reply proves that `pending` was sent.
    assert_eq!(within(peers.call(&address, 5, b"b", false)).await.as_deref(), Ok(&b"b"[..]));
    server.end();
    assert_eq!(within(pending).await, Err(CallError::Broken));
    let refused = async {
        // The end of the connection may not be noticed at once.
        loop {
            match peers.call(&address, 5, b"c", false).await {
                Err(CallError::Unreachable(_)) => return,
                _ => tokio::task::yield_now().await,
            }
        }
    };
    within(refused).await;
}

#[tokio::test]
async fn calls_that_can_be_repeated_fail_at_once_when_their_node_is_given_up() {
    let (address, _server) = serve().await;
    let peers = peers(CLUSTER, 1);
    let read = peers.call(&address, 5, b"never", true);
    let write = peers.call(&address, 5, b"later", false);
    peers.give_up(&address);
    assert_eq!(within(read).await, Err(CallError::Broken));
    // Only the node's reply shows whether the node has run the write. So the write still waits.
    assert_eq!(within(peers.call(&address, 5, b"a", true)).await.as_deref(), Ok(&b"a"[..]));
    assert_eq!(within(write).await.as_deref(), Ok(&b"now"[..]));
}

#[tokio::test]
async fn a_node_of_another_cluster_is_refused_with_the_reason() {
    let (address, _server) = serve().await;
    let stranger = peers(ClusterId([8; 16]), 1);
    let Err(CallError::Unreachable(reason)) = within(stranger.call(&address, 5, b"a", false)).await else {
        panic!("the node answered a caller of another cluster");
    };
    assert!(reason.contains(&CLUSTER.to_string()) && reason.contains(&ClusterId([8; 16]).to_string()), "{reason}");
    assert!(matches!(within(stranger.open_stream(SERVER, &address)).await, Err(PeerStreamError::Refused(_))));
}

#[tokio::test]
async fn frames_arrive_in_order_and_both_ends_close_together() {
    let (address, mut server) = serve().await;
    let peers = peers(CLUSTER, 1);
    let mut stream = within(peers.open_stream(SERVER, &address)).await.expect("a stream");
    for number in 0..1_000u32 {
        let frame = Bytes::copy_from_slice(&number.to_le_bytes());
        within(stream.outgoing.send(frame.clone())).await.expect("sent");
        assert_eq!(within(stream.incoming.recv()).await, Some(frame));
    }
    server.end();
    assert_eq!(within(stream.incoming.recv()).await, None);
    within(stream.outgoing.closed()).await;
}

#[tokio::test]
async fn a_refused_stream_names_the_reason() {
    let (address, _server) = serve().await;
    let refused = within(peers(CLUSTER, 9).open_stream(SERVER, &address)).await.expect_err("refused");
    assert_eq!(refused.to_string(), "the node refuses: no streams of node 9");
}

#[tokio::test]
async fn a_stream_for_another_member_is_refused() {
    let (address, _server) = serve().await;
    let refused = within(peers(CLUSTER, 1).open_stream(NodeNumber(77), &address)).await.expect_err("refused");
    assert!(refused.to_string().contains("meant for node 77"), "{refused}");
}
