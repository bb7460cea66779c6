//! A user and a password from AWS Secrets Manager, which a rotation may change at any time.
//!
//! **Invariant.** *No login fails because of a rotation, as long as Secrets Manager answers in time.*
//!
//! 1. A rotation stores the new password as the pending version, then sets it in the database, and
//!    then makes it the current version.
//! 2. After the database has refused all known versions, a login reads the secret again: first the
//!    pending version, then the current one. Whenever the rotation ends, one of them is the new one.
//! 3. The version that has worked last is kept, too, because a replica gets the new password later.
//! 4. Reads pause after one that has brought nothing new. When its turn comes, a login reads only
//!    if it has tried all known versions. So concurrent logins cause no pause.

use std::collections::BTreeMap;
use std::fmt;
use std::sync::Arc;
use std::time::{Duration, Instant};

use forebay_aws::{Stage, read_secret};
use parking_lot::Mutex;
use serde::Deserialize;

use super::parameters::Host;

/// The time limit for reading both versions, including the SDK's retries.
const READ_TIMEOUT: Duration = Duration::from_secs(10);

/// A host's pause after a read that has brought nothing new. AWS charges for each read, and a
/// wrong password makes a node try many logins a second.
const FUTILE_READ_PAUSE: Duration = Duration::from_secs(2);

pub(super) struct Secret {
    /// A name or an ARN.
    id: String,
    /// The version that has worked last comes first.
    versions: Mutex<Vec<Arc<SecretVersion>>>,
    /// One read at a time runs, under this lock.
    reads: tokio::sync::Mutex<Reads>,
}

/// The fields of the JSON object that RDS and AWS' rotation functions store.
#[derive(Deserialize, PartialEq, Eq)]
pub(super) struct SecretVersion {
    pub(super) username: String,
    pub(super) password: String,
}

#[derive(Default)]
struct Reads {
    /// The start of the last read, and its error.
    began: Option<Instant>,
    error: Option<String>,
    /// The hosts whose refusals have recently caused a read that brought nothing new.
    futile: Vec<(Host, Instant)>,
}

/// The versions of a secret that one login tries.
pub(super) struct Candidates<'s> {
    secret: &'s Arc<Secret>,
    host: &'s Host,
    tried: Vec<Arc<SecretVersion>>,
    has_read: bool,
}

impl Secret {
    /// All connections of the process share a secret, so that a rotation costs only one of them a
    /// read.
    pub(super) fn shared(id: String) -> Arc<Secret> {
        static SECRETS: Mutex<BTreeMap<String, Arc<Secret>>> = Mutex::new(BTreeMap::new());
        let new = |id: &String| Secret { id: id.clone(), versions: Mutex::default(), reads: Default::default() };
        Arc::clone(SECRETS.lock().entry(id).or_insert_with_key(|id| Arc::new(new(id))))
    }

    pub(super) fn candidates<'s>(self: &'s Arc<Self>, host: &'s Host) -> Candidates<'s> {
        Candidates { secret: self, host, tried: Vec::new(), has_read: false }
    }

    /// Makes the next logins begin with a version that has worked.
    pub(super) fn prefer(&self, version: &SecretVersion) {
        self.versions.lock().sort_by_key(|known| **known != *version);
    }

    fn untried(&self, tried: &[Arc<SecretVersion>]) -> Option<Arc<SecretVersion>> {
        self.versions.lock().iter().find(|version| !tried.contains(version)).cloned()
    }

    /// Concurrent callers share a read that has begun after their calls. Returns false, without a
    /// read, if another login has found a version to try meanwhile.
    async fn read_again(self: Arc<Self>, host: Host, tried: Vec<Arc<SecretVersion>>) -> Result<bool, String> {
        let called = Instant::now();
        let mut reads = self.reads.lock().await;
        if self.untried(&tried).is_some() {
            return Ok(false);
        }
        reads.futile.retain(|(_, at)| at.elapsed() < FUTILE_READ_PAUSE);
        if reads.began.is_none_or(|began| began < called) && reads.futile.iter().all(|(known, _)| *known != host) {
            reads.began = Some(Instant::now());
            let read = tokio::time::timeout(READ_TIMEOUT, self.read()).await;
            let outcome = read.unwrap_or_else(|_| Err(format!("Secrets Manager has not answered in {READ_TIMEOUT:?}")));
            if outcome != Ok(true) {
                reads.futile.push((host, Instant::now()));
            }
            reads.error = outcome.err().map(|problem| format!("the secret {} cannot be read: {problem}", self.id));
            reads.error.iter().for_each(|error| tracing::warn!("{error}"));
        }
        reads.error.clone().map_or(Ok(true), Err)
    }

    /// Returns true if a version is new. A policy may allow only the current version, so an error for
    /// the pending one counts only if nothing else is new.
    async fn read(&self) -> Result<bool, String> {
        let pending = self.read_version(Stage::Pending).await;
        let current = self.read_version(Stage::Current).await?.ok_or("it does not exist in this region")?;
        let mut versions = self.versions.lock();
        let found = || std::iter::once(&current).chain(pending.iter().flatten());
        let is_new = found().any(|version| !versions.contains(version));
        let former = versions.first().filter(|former| found().all(|version| version != *former)).cloned();
        *versions = found().cloned().chain(former).collect();
        if is_new { Ok(true) } else { pending.map(|_| false) }
    }

    async fn read_version(&self, stage: Stage) -> Result<Option<Arc<SecretVersion>>, String> {
        let Some(text) = read_secret(&self.id, stage).await? else { return Ok(None) };
        // The parser's error could quote the text.
        let invalid = |_| "it must be a JSON object with the string fields `username` and `password`".to_owned();
        serde_json::from_str(&text).map(|version| Some(Arc::new(version))).map_err(invalid)
    }
}

impl fmt::Debug for Secret {
    fn fmt(&self, out: &mut fmt::Formatter<'_>) -> fmt::Result {
        out.write_str(&self.id)
    }
}

impl Candidates<'_> {
    /// The next version to try. `None` if the database has refused all of them.
    pub(super) async fn next(&mut self) -> Result<Option<Arc<SecretVersion>>, String> {
        while self.secret.untried(&self.tried).is_none() && !self.has_read {
            // A task of its own, so that the read outlasts the login's time limit.
            let read = tokio::spawn(Arc::clone(self.secret).read_again(self.host.clone(), self.tried.clone()));
            self.has_read = read.await.map_err(|error| error.to_string())??;
        }
        Ok(self.secret.untried(&self.tried).inspect(|version| self.tried.push(Arc::clone(version))))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[tokio::test]
    async fn a_login_that_waits_for_a_read_uses_its_result_and_causes_no_pause() {
        let secret = Secret::shared("shop/origin".into());
        let host = Host { name: "database".into(), address: "database".into(), port: 5432 };
        let mut candidates = secret.candidates(&host);
        let running_read = secret.reads.lock().await;
        let finish_read = async {
            secret.versions.lock().push(Arc::new(SecretVersion { username: "app".into(), password: "new".into() }));
            drop(running_read);
        };
        let (found, ()) = tokio::join!(biased; candidates.next(), finish_read);
        assert_eq!(found.expect("no read").expect("a version").password, "new");
        assert!(secret.reads.lock().await.futile.is_empty());
        assert!(!candidates.has_read, "the login must still read the secret if this version is refused");
    }
}
