//! How processes prove to each other that they belong to the cluster.
//!
//! | The node has | A caller without a secret or a certificate |
//! |---|---|
//! | certificates ([`PeerTls`]), or a secret | is refused |
//! | neither, but `--insecure` | is a peer, and needs the clients' password to administer |
//! | only a login for clients | is no peer. With a password, it can use the command line's calls |
//! | none of these | is a peer if it calls from the loopback interface |
//!
//! Each connection is checked once, when it opens ([`handshake`]). So requests cost nothing more.

pub(crate) mod handshake;

use std::fmt;
use std::sync::atomic::AtomicU64;
use std::sync::atomic::Ordering::{Acquire, Relaxed, Release};
use std::sync::{Arc, OnceLock};

use arc_swap::{ArcSwapOption, Guard};

use crate::failed_logins::FailedLogins;
use crate::tls::PeerTls;
use handshake::PasswordProof;

/// The proofs that a process shows to nodes, and demands from their callers.
#[derive(Clone, Default)]
pub struct Access {
    pub tls: Option<PeerTls>,
    pub secrets: Option<ClusterSecrets>,
    /// The password of the process's clients.
    pub password: Arc<Password>,
    /// True for a `forebay` command, which can log in with `password` where peers are refused.
    pub is_command: bool,
    /// True with `--insecure`: a node without a secret or certificates admits every caller.
    pub trusts_network: bool,
    /// True if the settings make clients log in. It decides until `logins` is set.
    pub demands_login: bool,
    pub logins: Arc<OnceLock<LoginRules>>,
    /// Counts and logs the refused callers.
    pub failed_logins: Arc<FailedLogins>,
}

/// Returns `None` if the clients' login does not keep peers out. Otherwise it returns the SHA-256
/// hashes of the passwords that admit the command line.
pub type LoginRules = Box<dyn Fn() -> Option<Vec<[u8; 32]>> + Send + Sync>;

/// The secret that all processes of a cluster share.
#[derive(Clone, PartialEq, Eq)]
pub struct ClusterSecrets {
    pub secret: String,
    /// A second valid secret, while the secret is being changed.
    pub other: Option<String>,
    /// False while a running cluster gets its first secret. The other end may then have none, and
    /// is treated as by a process without a secret.
    pub is_required: bool,
}

/// The password of clients. `CONFIG SET` can change it at any time.
#[derive(Default)]
pub struct Password {
    value: ArcSwapOption<Vec<u8>>,
    /// A second valid password, while the first is being changed. It is never proved to a node.
    other: ArcSwapOption<Vec<u8>>,
    /// Rises with each change.
    version: AtomicU64,
}

/// The proof that a caller gave when it connected. Each request of the connection carries it.
#[derive(Clone, Default)]
pub struct Credentials {
    unproven: Option<Arc<Unproven>>,
    is_command: bool,
}

/// A caller that proved neither a secret, nor a certificate, nor this node's password.
struct Unproven {
    password: Arc<Password>,
    proof: Option<PasswordProof>,
    /// The version of the password with which `proof` was last compared, or [`PROVEN`].
    compared: AtomicU64,
}

const PROVEN: u64 = u64::MAX;

impl Access {
    /// True if callers must prove the secret.
    pub(crate) fn requires_secret(&self) -> bool {
        self.secrets.as_ref().is_some_and(|secrets| secrets.is_required)
    }

    /// As [`LoginRules`].
    fn passwords_of_commands(&self) -> Option<Vec<[u8; 32]>> {
        self.logins.get().map_or_else(|| self.demands_login.then(Vec::new), |rules| rules())
    }
}

impl Password {
    /// Sets the password, or removes it.
    pub fn set(&self, password: Option<Vec<u8>>) {
        self.value.store(password.map(Arc::new));
        self.version.fetch_add(1, Release);
    }

    /// The password, if one is set.
    pub fn get(&self) -> Guard<Option<Arc<Vec<u8>>>> {
        self.value.load()
    }

    /// Sets the second valid password, or removes it.
    pub fn set_other(&self, password: Option<Vec<u8>>) {
        self.other.store(password.map(Arc::new));
    }

    /// All valid passwords. None are needed without the first.
    pub fn all(&self) -> Vec<Arc<Vec<u8>>> {
        [&self.value, &self.other].into_iter().map_while(ArcSwapOption::load_full).collect()
    }

    /// A number that changes with the password.
    pub fn version(&self) -> u64 {
        self.version.load(Acquire)
    }
}

impl Credentials {
    /// The credentials of a caller that proved no secret and no certificate.
    pub(crate) fn by_password(password: &Arc<Password>, proof: Option<PasswordProof>) -> Credentials {
        let never = AtomicU64::new(PROVEN - 1);
        let caller = Unproven { password: Arc::clone(password), proof, compared: never };
        Credentials { unproven: (!caller.knows_password()).then(|| Arc::new(caller)), is_command: false }
    }

    /// The credentials of a `forebay` command that has logged in with a password.
    pub(crate) fn of_command() -> Credentials {
        Credentials { unproven: None, is_command: true }
    }

    /// False if the caller may only use the calls of the command line.
    pub fn is_peer(&self) -> bool {
        !self.is_command
    }

    /// The credentials of the connection that a request came by.
    ///
    /// # Errors
    /// When the request did not come through a [`PeerPort`](crate::listener::PeerPort).
    pub fn of<T>(request: &tonic::Request<T>) -> Result<Credentials, tonic::Status> {
        let credentials = request.extensions().get().cloned();
        credentials.ok_or_else(|| tonic::Status::internal("the caller's connection was not checked"))
    }

    /// True if the caller has proved a password, but not this node's.
    pub(crate) fn has_wrong_password(&self) -> bool {
        self.unproven.as_ref().is_some_and(|caller| caller.proof.is_some())
    }

    /// True if the caller may flush the cache, apply groups, and drain or remove nodes.
    #[inline]
    pub fn may_administer(&self) -> bool {
        self.unproven.as_ref().is_none_or(|caller| caller.knows_password())
    }
}

impl Unproven {
    /// The proof is compared again after each change of the password, because an operator changes
    /// it on one node after the other. A caller that was once accepted stays so, as a client does.
    fn knows_password(&self) -> bool {
        let (compared, version) = (self.compared.load(Relaxed), self.password.version());
        if compared == PROVEN || compared == version {
            return compared == PROVEN;
        }
        let is_right = |password: &Arc<Vec<u8>>| self.proof.as_ref().is_some_and(|proof| proof.is_of(password));
        let valid = self.password.all();
        let knows = valid.is_empty() || valid.iter().any(is_right);
        self.compared.store(if knows { PROVEN } else { version }, Relaxed);
        knows
    }
}

/// Does not show the secrets.
impl fmt::Debug for ClusterSecrets {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("ClusterSecrets").field("is_required", &self.is_required).finish_non_exhaustive()
    }
}

/// Does not show the secrets.
impl fmt::Debug for Access {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("Access").field("tls", &self.tls).field("secrets", &self.secrets).finish_non_exhaustive()
    }
}
