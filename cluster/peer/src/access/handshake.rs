//! The exchange by which both ends of a new connection prove the cluster's secret. It precedes TLS
//! and HTTP/2. A caller without a secret and without a password leaves it out.
//!
//! | Step | Sender | Content |
//! |---|---|---|
//! | 1 | caller | [`GREETING`], 32 random bytes |
//! | 2 | node | [`GREETING`], 32 random bytes |
//! | 3 | caller | proofs of its secret, its other secret and its password |
//! | 4 | node | a proof of the secret that matched |
//!
//! A command without a secret sends its login in place of the other secret. The login proves the
//! hash of its password, because a node has only the hashes of its users' passwords.
//!
//! A proof is an HMAC-SHA256 of its purpose and all random bytes, or zeros for none. So the secret
//! never crosses the network, and a recorded proof is of no use on another connection. But a proof
//! does not name the node that was dialled. So a stranger at a dialled address can relay the
//! exchange to a real node, and use that connection. Only certificates prevent this.
//! The caller proves first, so that the node sends no proof to a caller without the secret.

use std::io;
use std::net::IpAddr;
use std::time::Duration;

use forebay_platform::net::NetStream;
use hmac::{Hmac, KeyInit, Mac};
use sha2::{Digest, Sha256};
use tokio::io::{AsyncReadExt, AsyncWriteExt};

use super::{Access, ClusterSecrets, Credentials};

/// Neither HTTP/2 (`P`) nor TLS (0x16) begins with its first byte.
const GREETING: &[u8; 16] = b"forebay-proof-1\n";

type Random = [u8; 32];
type Proof = [u8; 32];

const NO_PROOF: Proof = [0; 32];

/// The random bytes of the caller and of the node.
#[derive(Clone, Copy)]
struct Challenge([Random; 2]);

/// Makes proofs differ, so that none can be used in the place of another.
#[derive(Clone, Copy)]
enum Purpose {
    SecretOfCaller = 1,
    SecretOfNode = 2,
    Password = 3,
    Login = 4,
}

/// A caller's proof of its clients' password.
pub(crate) struct PasswordProof {
    challenge: Challenge,
    proof: Proof,
}

/// Why a caller is refused. The node logs the text, and sends it to the caller.
#[derive(Clone, Copy, Debug, PartialEq, Eq, thiserror::Error)]
pub(crate) enum SecretRefusal {
    #[error(
        "the node requires the cluster's secret, and the caller has none: set FOREBAY_CLUSTER_SECRET at the caller"
    )]
    Missing,
    #[error("the node and the caller have different secrets: check FOREBAY_CLUSTER_SECRET at both")]
    Wrong,
    #[error(
        "the node has a password but no cluster secret, so it admits no other node or frontend: give all of them the \
         same FOREBAY_CLUSTER_SECRET. A command needs the node's password in FOREBAY_REQUIREPASS"
    )]
    NoPeers,
    #[error(
        "the password is wrong, or its user is restricted: set FOREBAY_REQUIREPASS to the password of a user with \
         `~* &* +@all`"
    )]
    WrongLogin,
    #[error(
        "the node has no cluster secret, so it admits only callers on the loopback interface: give all nodes, frontends \
         and commands the same FOREBAY_CLUSTER_SECRET"
    )]
    OtherMachine,
}

/// The node that was dialled did not prove the secret, and this process requires it.
#[derive(Debug, thiserror::Error)]
#[error("the other end does not prove the cluster's secret: check FOREBAY_CLUSTER_SECRET at both ends")]
pub(crate) struct UnprovenNode;

/// Connects to `address`, a host and a port, and exchanges the proofs. `within` is the time limit
/// for one round trip.
///
/// # Errors
/// When the connection fails, or the node does not prove a secret that is required.
pub(crate) async fn connect(address: &str, access: &Access, within: Duration) -> io::Result<NetStream> {
    let mut stream = in_time(within, open(address)).await?;
    // Guesses can be tested against a proof, and a password can be short. So it is proved only if
    // the node may need it.
    let password = access.password.get().clone().filter(|_| access.tls.is_none() && !access.requires_secret());
    if access.secrets.is_none() && password.is_none() {
        return Ok(stream);
    }
    // Two round trips, and the time until the node accepts the connection.
    let is_proven = in_time(3 * within, prove(&mut stream, access, password.as_deref())).await?;
    if !is_proven && access.requires_secret() { Err(io::Error::other(UnprovenNode)) } else { Ok(stream) }
}

/// True if the node proves the secret, too.
async fn prove(stream: &mut NetStream, access: &Access, password: Option<&Vec<u8>>) -> io::Result<bool> {
    let challenge = ask_for_challenge(stream, access).await?;
    let [secret, other] = both(access.secrets.as_ref());
    let second = match password.filter(|_| access.is_command && secret.is_none()) {
        Some(password) => challenge.prove(Purpose::Login, Some(&Sha256::digest(password))),
        None => challenge.prove(Purpose::SecretOfCaller, other),
    };
    let proofs = [
        challenge.prove(Purpose::SecretOfCaller, secret),
        second,
        challenge.prove(Purpose::Password, password.map(Vec::as_slice)),
    ];
    stream.write_all(proofs.as_flattened()).await?;
    let answer = read(stream).await?;
    Ok([secret, other].into_iter().flatten().any(|key| challenge.is(&answer, Purpose::SecretOfNode, key)))
}

pub(crate) async fn in_time<T>(limit: Duration, step: impl Future<Output = io::Result<T>>) -> io::Result<T> {
    let late = |_| io::Error::new(io::ErrorKind::TimedOut, format!("no answer within {limit:?}"));
    tokio::time::timeout(limit, step).await.map_err(late)?
}

async fn open(address: &str) -> io::Result<NetStream> {
    let stream = NetStream::connect(address).await?;
    stream.set_nodelay()?;
    Ok(stream)
}

async fn ask_for_challenge(stream: &mut NetStream, access: &Access) -> io::Result<Challenge> {
    let own: Random = rand::random();
    stream.write_all(&[&GREETING[..], &own].concat()).await?;
    match read(stream).await {
        Ok(greeting) if greeting == *GREETING => Ok(Challenge([own, read(stream).await?])),
        _ if access.requires_secret() => Err(io::Error::other(UnprovenNode)),
        Err(error) => Err(error),
        Ok(_) => Err(io::Error::other("the other end does not answer as a node of version 0.9 or later")),
    }
}

/// Checks a caller that has just connected. Reads nothing from a caller without the exchange.
///
/// # Errors
/// When the connection ends, or begins like the exchange and goes on differently.
pub(crate) async fn accept(
    stream: &mut NetStream,
    caller: IpAddr,
    access: &Access,
) -> io::Result<Result<Credentials, SecretRefusal>> {
    if stream.peek().await?.ok_or(io::ErrorKind::UnexpectedEof)? != GREETING[0] {
        return Ok(without_secret(access, caller, None, None));
    }
    if read(stream).await? != *GREETING {
        return Err(io::ErrorKind::InvalidData.into());
    }
    let challenge = Challenge([read(stream).await?, rand::random()]);
    stream.write_all(&[&GREETING[..], &challenge.0[1]].concat()).await?;
    let proofs: [Proof; 2] = [read(stream).await?, read(stream).await?];
    let password = PasswordProof::unless_empty(challenge, read(stream).await?);
    let login = PasswordProof::unless_empty(challenge, proofs[1]).filter(|_| proofs[0] == NO_PROOF);
    let is_proven = |key: &&[u8]| proofs.iter().any(|proof| challenge.is(proof, Purpose::SecretOfCaller, key));
    let shared = both(access.secrets.as_ref()).into_iter().flatten().find(is_proven);
    stream.write_all(&challenge.prove(Purpose::SecretOfNode, shared)).await?;
    Ok(match shared {
        Some(_) => Ok(Credentials::default()),
        None if access.secrets.is_some() && proofs[0] != NO_PROOF => Err(SecretRefusal::Wrong),
        None => without_secret(access, caller, password, login),
    })
}

fn without_secret(
    access: &Access,
    caller: IpAddr,
    password: Option<PasswordProof>,
    login: Option<PasswordProof>,
) -> Result<Credentials, SecretRefusal> {
    if access.requires_secret() {
        return Err(SecretRefusal::Missing);
    }
    // The TLS handshake follows, and refuses callers without a certificate.
    if access.tls.is_some() {
        return Ok(Credentials::default());
    }
    let as_peer = || Credentials::by_password(&access.password, password);
    if access.trusts_network {
        return Ok(as_peer());
    }
    match (access.passwords_of_commands(), login) {
        (Some(hashes), Some(login)) if hashes.iter().any(|hash| login.is_login(hash)) => Ok(Credentials::of_command()),
        (Some(_), Some(_)) => Err(SecretRefusal::WrongLogin),
        (Some(_), None) => Err(SecretRefusal::NoPeers),
        (None, _) if caller.to_canonical().is_loopback() => Ok(as_peer()),
        (None, _) => Err(SecretRefusal::OtherMachine),
    }
}

fn both(secrets: Option<&ClusterSecrets>) -> [Option<&[u8]>; 2] {
    let other = secrets.and_then(|secrets| secrets.other.as_ref());
    [secrets.map(|secrets| secrets.secret.as_bytes()), other.map(String::as_bytes)]
}

async fn read<const N: usize>(stream: &mut NetStream) -> io::Result<[u8; N]> {
    let mut bytes = [0; N];
    stream.read_exact(&mut bytes).await?;
    Ok(bytes)
}

impl Challenge {
    fn prove(&self, purpose: Purpose, key: Option<&[u8]>) -> Proof {
        key.map_or(NO_PROOF, |key| self.mac(purpose, key).finalize().into_bytes().into())
    }

    /// Compares in constant time.
    fn is(&self, proof: &Proof, purpose: Purpose, key: &[u8]) -> bool {
        self.mac(purpose, key).verify_slice(proof).is_ok()
    }

    fn mac(&self, purpose: Purpose, key: &[u8]) -> Hmac<Sha256> {
        let mac = Hmac::<Sha256>::new_from_slice(key).expect("HMAC takes keys of any length");
        mac.chain_update(GREETING).chain_update([purpose as u8]).chain_update(self.0.as_flattened())
    }
}

impl PasswordProof {
    fn unless_empty(challenge: Challenge, proof: Proof) -> Option<PasswordProof> {
        (proof != NO_PROOF).then_some(PasswordProof { challenge, proof })
    }

    fn is_login(&self, hash: &[u8; 32]) -> bool {
        self.challenge.is(&self.proof, Purpose::Login, hash)
    }

    pub(crate) fn is_of(&self, password: &[u8]) -> bool {
        self.challenge.is(&self.proof, Purpose::Password, password)
    }
}

#[cfg(test)]
mod tests;
