use std::net::Ipv4Addr;

use tokio::net::TcpListener;

use super::*;

const DEADLINE: Duration = Duration::from_secs(20);
const LOOPBACK: IpAddr = IpAddr::V4(Ipv4Addr::LOCALHOST);

/// `words` has the secrets, `!` if they are required, and a password behind `=`.
fn access(words: &str) -> Access {
    let mut secrets = words.split_whitespace().filter(|word| !word.starts_with(['!', '='])).map(str::to_owned);
    let is_required = words.contains('!');
    let secrets = secrets.next().map(|secret| ClusterSecrets { secret, other: secrets.next(), is_required });
    let access = Access { secrets, ..Access::default() };
    access.password.set(words.split_once('=').map(|(_, password)| password.into()));
    access
}

async fn port() -> (TcpListener, String) {
    let listener = TcpListener::bind("127.0.0.1:0").await.expect("a port");
    let address = listener.local_addr().expect("it is bound").to_string();
    (listener, address)
}

/// Returns the node's decision, and true if the caller goes on with the connection.
async fn exchange(caller: &Access, node: &Access) -> (Result<Credentials, SecretRefusal>, bool) {
    exchange_from(LOOPBACK, caller, node).await
}

/// The node takes `source` for the caller's address.
async fn exchange_from(source: IpAddr, caller: &Access, node: &Access) -> (Result<Credentials, SecretRefusal>, bool) {
    let (listener, address) = port().await;
    let calling = async {
        let mut stream = connect(&address, caller, DEADLINE).await?;
        stream.write_all(b"PRI").await.map(|()| stream)
    };
    let accepting = async { accept(&mut NetStream::Tcp(listener.accept().await?.0), source, node).await };
    let (called, accepted) = tokio::join!(calling, accepting);
    (accepted.expect("the exchange is complete"), called.is_ok())
}

#[tokio::test]
async fn the_node_and_the_caller_decide_by_their_secrets_and_passwords() {
    use SecretRefusal::{Missing, Wrong};
    // The caller, the node, whether the caller may administer, and whether the caller goes on.
    for (caller, node, decision, goes_on) in [
        ("", "", Ok(true), true),
        ("", "=p", Ok(false), true),
        ("=q", "=p", Ok(false), true),
        ("=p", "=p", Ok(true), true),
        ("a =p", "=p", Ok(true), true),
        ("a", "=p", Ok(false), true),
        ("", "a", Ok(true), true),
        ("", "a =p", Ok(false), true),
        ("=p", "a =p", Ok(true), true),
        ("a", "a ! =p", Ok(true), true),
        ("a !", "a", Ok(true), true),
        ("", "a !", Err(Missing), true),
        ("=p", "a ! =p", Err(Missing), true),
        ("b", "a", Err(Wrong), true),
        ("b ! =p", "a ! =p", Err(Wrong), false),
        ("a !", "", Ok(true), false),
        ("b a !", "a !", Ok(true), true),
        ("a !", "b a !", Ok(true), true),
        ("b !", "b a !", Ok(true), true),
        ("c d !", "b a !", Err(Wrong), false),
    ] {
        let (decided, went_on) = exchange(&access(caller), &access(node)).await;
        let decided = decided.map(|credentials| credentials.may_administer());
        assert_eq!((decided, went_on), (decision, goes_on), "caller `{caller}`, node `{node}`");
    }
}

#[tokio::test]
async fn a_node_without_a_secret_decides_by_its_login_and_the_callers_address() {
    use SecretRefusal::{NoPeers, OtherMachine, WrongLogin};
    let [far, mapped]: [IpAddr; 2] = ["192.0.2.1", "::ffff:127.0.0.1"].map(|text| text.parse().expect("an address"));
    let command = |words| Access { is_command: true, ..access(words) };
    let (open, guarded) = (access(""), access("=p"));
    guarded.logins.get_or_init(|| Box::new(|| Some(vec![Sha256::digest("p").into()])));
    let starting = Access { demands_login: true, ..access("=p") };
    let insecure = Access { trusts_network: true, ..guarded.clone() };
    // The last column is true if the caller becomes a peer.
    for (row, (source, caller, node, decision)) in [
        (mapped, access(""), &open, Ok(true)),
        (far, access(""), &open, Err(OtherMachine)),
        (far, command("=p"), &open, Err(OtherMachine)),
        (LOOPBACK, access(""), &guarded, Err(NoPeers)),
        (LOOPBACK, access("=p"), &guarded, Err(NoPeers)),
        (LOOPBACK, access(""), &starting, Err(NoPeers)),
        (LOOPBACK, command("=q"), &guarded, Err(WrongLogin)),
        (far, command("=p"), &guarded, Ok(false)),
        (far, access(""), &insecure, Ok(true)),
    ]
    .into_iter()
    .enumerate()
    {
        let decided = exchange_from(source, &caller, node).await.0;
        assert_eq!(decided.map(|credentials| credentials.is_peer()), decision, "row {row}");
    }
}

#[tokio::test]
async fn a_caller_may_administer_as_soon_as_the_node_has_its_password_too() {
    let node = access("=old");
    let credentials = exchange(&access("=new"), &node).await.0.expect("it is not refused");
    assert!(!credentials.may_administer());
    node.password.set(Some(b"new".to_vec()));
    assert!(credentials.may_administer());
    node.password.set(Some(b"newer".to_vec()));
    assert!(credentials.may_administer(), "a change of the password does not affect accepted callers");
}

#[tokio::test]
async fn a_recorded_proof_is_refused_on_another_connection() {
    let ((stranger, address), member) = (port().await, access("the-secret ! =password"));
    let recording = async {
        let mut stream = NetStream::Tcp(stranger.accept().await?.0);
        let first: [u8; 48] = read(&mut stream).await?;
        // The caller's own greeting and proof are sent back to it.
        stream.write_all(&first).await?;
        let proofs: [u8; 96] = read(&mut stream).await?;
        stream.write_all(&proofs[..32]).await?;
        io::Result::Ok([&first[..], &proofs].concat())
    };
    let (called, recorded) = tokio::join!(connect(&address, &member, DEADLINE), recording);
    assert!(called.expect_err("the stranger has no proof").to_string().contains("does not prove"));
    let recorded = recorded.expect("the caller's bytes");
    assert!(!recorded.windows(10).any(|bytes| bytes == b"the-secret"));
    assert!(recorded.ends_with(&NO_PROOF), "the password is proved needlessly");

    let (node, address) = port().await;
    let mut replay = NetStream::connect(&address).await.expect("a connection");
    replay.write_all(&recorded).await.expect("it is sent");
    let decided = accept(&mut NetStream::Tcp(node.accept().await.expect("a connection").0), LOOPBACK, &member).await;
    assert_eq!(decided.expect("the exchange is complete").err(), Some(SecretRefusal::Wrong));
}

#[tokio::test]
async fn a_node_without_the_exchange_is_refused() {
    let (listener, address) = port().await;
    let _closes_all = tokio::spawn(async move { while listener.accept().await.is_ok() {} });
    assert!(connect(&address, &access("a"), DEADLINE).await.is_err());
    assert!(connect(&address, &access("a !"), DEADLINE).await.is_err());
}
