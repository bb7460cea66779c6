//! The users of this process, with their passwords and their rules for commands, keys and channels.
//!
//! **Invariant.** *A client's command runs, or loads a key, only if the rules of its user allow it.
//! A request that is sent after the reply to a change of the users is judged by the new rules.*
//!
//! 1. The client's own process screens each request before it routes it, and again after each wait.
//!    Owners trust this result, so parts of a request are not screened again.
//! 2. The commands of a script and the patterns of SORT are known only at the owner. So a forwarded
//!    request names its user.
//! 3. The cluster agrees on the users. The reply to a change waits until all members use it.
//! 4. A process uses the users of an epoch before it routes by that epoch. An owner refuses a
//!    request that was routed by an epoch before the last change. So a frontend that lags or is
//!    cut off cannot forward by former rules.
//! 5. A process that has just started may know former users, or none. When it learns the present
//!    ones, it ends each login that they might have refused.
//!
//! | Entry | Check |
//! |---|---|
//! | RESP and `/api` | `Engine::admit`, `Engine::run_again` |
//! | requests for several nodes, and edits of the users | before each round |
//! | a pipeline's requests that are forwarded early | `Batch::send_ahead` |
//! | a pipeline's loads that begin early | `Engine::prefetch`, up to the next login |
//! | a transaction | `Engine::admit` for each command, and again at EXEC |
//! | a waiting client | before each attempt, which a change of the users ends |
//! | a script's commands, with their undeclared keys | `ScriptHost::check` |
//! | `SORT … BY` and `GET` | the handler, which demands all keys |
//! | messages, keyspace events and row changes | the channel, at SUBSCRIBE and after each change |
//! | `/api/changes` | the same channels, before each event |
//! | the console and `/ready?full` | each view, by the commands that show the same |
//! | the peer port | the cluster's secret, a certificate, or an unrestricted user's password |
//!
//! Replication, change feeds and preloading are the node's own work, so no rule applies to them.

pub mod log;
pub mod user;

use std::collections::BTreeMap;
use std::path::PathBuf;
use std::sync::Arc;
use std::sync::atomic::Ordering::{Acquire, Relaxed, Release};
use std::sync::atomic::{AtomicBool, AtomicU64};

use arc_swap::{ArcSwap, ArcSwapOption, Guard};
use forebay_cluster::peer::Password;
use parking_lot::RwLock;

use log::DenialLog;
use user::{DEFAULT, PasswordHash, Passwords, User, hash};

/// The users, and this process' own passwords for the default user.
pub struct Users {
    /// True if the default user is restricted, or a command is disabled. A hit reads only this.
    screens_default: AtomicBool,
    restricts_default: AtomicBool,
    disables_commands: bool,
    directory: ArcSwap<Directory>,
    accounts: RwLock<BTreeMap<String, Arc<Account>>>,
    /// The rules of sessions without an account.
    default: Account,
    requirepass: Arc<Password>,
    /// True from `CONFIG SET requirepass` until ACL changes the default user's passwords. They do
    /// not count meanwhile.
    is_overridden: AtomicBool,
    /// The epoch in which this process has seen the last change. 0 if there was none.
    changed_at: AtomicU64,
    /// True until the cluster's present state has arrived.
    pub(crate) awaits_cluster: AtomicBool,
    /// True until the cluster has agreed on the users of `--aclfile`, if they are new.
    pub(crate) awaits_file: AtomicBool,
    pub file: Option<PathBuf>,
    pub log: DenialLog,
}

/// One version of the users.
#[derive(Clone)]
pub struct Directory {
    /// The number of edits so far.
    pub version: u64,
    /// Always has the default user.
    pub users: BTreeMap<String, Arc<User>>,
    /// The digests of the files that were last loaded or saved, the newest last.
    pub files: Vec<[u8; 32]>,
}

/// A session's link to the present rules of its user.
pub struct Account {
    pub name: String,
    /// `None` once the user is removed. A later user of this name gets another account.
    user: ArcSwapOption<User>,
}

impl Users {
    /// Begins with the default user alone.
    pub fn new(requirepass: Arc<Password>, file: Option<PathBuf>, in_cluster: bool, disables_commands: bool) -> Users {
        let directory = Directory::default();
        let default = directory.default_user();
        Users {
            screens_default: disables_commands.into(),
            restricts_default: false.into(),
            disables_commands,
            accounts: RwLock::new(BTreeMap::from([(DEFAULT.to_owned(), Arc::new(Account::of(default)))])),
            default: Account::of(default),
            directory: ArcSwap::from_pointee(directory),
            requirepass,
            is_overridden: false.into(),
            changed_at: 0.into(),
            awaits_cluster: in_cluster.into(),
            awaits_file: file.is_some().into(),
            file,
            log: DenialLog::default(),
        }
    }

    /// True if a request of a session with this account may be refused.
    #[inline(always)]
    pub fn screens(&self, account: Option<&Account>) -> bool {
        account.is_some() || self.screens_default.load(Acquire)
    }

    /// As [`Self::screens`], without regard to disabled commands.
    #[inline]
    pub fn restricts(&self, account: Option<&Account>) -> bool {
        account.is_some() || self.restricts_default.load(Acquire)
    }

    /// The present rules of a session. `None` if its user was removed.
    pub fn user_of(&self, account: Option<&Account>) -> Guard<Option<Arc<User>>> {
        account.unwrap_or(&self.default).user.load()
    }

    pub fn directory(&self) -> Arc<Directory> {
        self.directory.load_full()
    }

    /// The low bits of the version, which show a change during a wait, and fit into a session.
    pub fn short_version(&self) -> u16 {
        self.directory.load().version as u16
    }

    pub fn account(&self, name: &[u8]) -> Option<Arc<Account>> {
        self.accounts.read().get(str::from_utf8(name).ok()?).cloned()
    }

    /// True while the process may still know former users.
    pub fn is_provisional(&self) -> bool {
        self.awaits_cluster.load(Acquire) || self.awaits_file.load(Acquire)
    }

    /// A process that routes by an earlier epoch than this may have former users.
    #[inline]
    pub fn changed_at(&self) -> u64 {
        self.changed_at.load(Relaxed)
    }

    /// The account of an enabled user that has this password.
    pub fn log_in(&self, name: &[u8], password: &[u8]) -> Option<Arc<Account>> {
        let (given, account) = (hash(password), self.account(name)?);
        let user = account.user.load_full()?;
        (user.is_enabled && self.passwords_of(&user).admit(&given)).then_some(account)
    }

    /// The default user's account, if new connections need no login.
    pub fn without_login(&self) -> Option<Arc<Account>> {
        self.account(DEFAULT.as_bytes()).filter(|_| !self.needs_password())
    }

    /// True if new connections must authenticate.
    pub fn needs_password(&self) -> bool {
        self.default.user.load().as_ref().is_none_or(|user| !user.is_enabled || !self.passwords_of(user).any)
    }

    /// The passwords that this process accepts for the user.
    pub fn passwords_of(&self, user: &User) -> Passwords {
        let Passwords { any, hashes, has_requirepass } = self.stored_passwords(user);
        if !has_requirepass {
            return Passwords { any, hashes, has_requirepass };
        }
        let mut all = self.requirepass_hashes();
        all.retain(|own| !hashes.contains(own));
        all.extend(hashes);
        Passwords { any: all.is_empty(), hashes: all, has_requirepass: false }
    }

    /// The passwords of the users that may do everything.
    pub fn unrestricted_passwords(&self) -> Vec<PasswordHash> {
        let directory = self.directory();
        let users = directory.users.values().filter(|user| user.is_enabled && user.is_unrestricted());
        users.flat_map(|user| self.passwords_of(user).hashes).collect()
    }

    /// The passwords on which an edit at this process builds.
    pub fn stored_passwords(&self, user: &User) -> Passwords {
        if user.name == DEFAULT && self.is_overridden.load(Acquire) {
            return Passwords::of_requirepass();
        }
        user.passwords.clone()
    }

    /// The hashes of `--requirepass` and `--other-requirepass`.
    pub fn requirepass_hashes(&self) -> Vec<PasswordHash> {
        self.requirepass.all().iter().map(|password| hash(password)).collect()
    }

    /// Makes `requirepass` the default user's only password at this process.
    pub fn override_passwords(&self) {
        self.requirepass.set_other(None);
        self.is_overridden.store(true, Release);
    }

    pub fn end_override(&self) {
        self.is_overridden.store(false, Release);
    }

    /// Uses `next` from now on, if `replaces` is true for the present version. Returns the names of
    /// the users whose logins have ended.
    pub fn install(&self, next: Directory, epoch: u64, replaces: impl FnOnce(u64) -> bool) -> Option<Vec<String>> {
        let mut accounts = self.accounts.write();
        let known = self.directory();
        if !replaces(known.version) {
            return None;
        }
        let ends = |old: &User| next.users.get(&old.name).is_none_or(|new| self.ends_logins(old, new));
        let ended: Vec<String> = known.users.values().filter(|old| ends(old)).map(|old| old.name.clone()).collect();
        let default = next.default_user();
        if default.passwords != known.default_user().passwords {
            self.end_override();
        }
        self.default.user.store(Some(Arc::clone(default)));
        self.restricts_default.store(!default.is_unrestricted(), Release);
        self.screens_default.store(self.disables_commands || !default.is_unrestricted(), Release);
        for account in ended.iter().filter_map(|name| accounts.remove(name)) {
            account.user.store(None);
        }
        for (name, user) in &next.users {
            let account = accounts.entry(name.clone()).or_insert_with(|| Arc::new(Account::of(user)));
            account.user.store(Some(Arc::clone(user)));
        }
        self.directory.store(Arc::new(next));
        self.changed_at.store(epoch, Relaxed);
        Some(ended)
    }

    /// True if `new` is another user of the same name, or might have refused a provisional login.
    fn ends_logins(&self, old: &User, new: &User) -> bool {
        // A connection may have begun something that lasts, such as MONITOR.
        let may_do_less = || !new.is_unrestricted() && new.selectors != old.selectors;
        let is_narrower = || !new.is_enabled || !self.passwords_of(new).cover(&self.passwords_of(old)) || may_do_less();
        old.created != new.created || self.is_provisional() && old.is_enabled && is_narrower()
    }
}

impl Directory {
    pub fn default_user(&self) -> &Arc<User> {
        &self.users[DEFAULT]
    }
}

impl Default for Directory {
    fn default() -> Directory {
        let users = BTreeMap::from([(DEFAULT.to_owned(), Arc::new(User::built_in()))]);
        Directory { version: 0, users, files: Vec::new() }
    }
}

impl Account {
    fn of(user: &Arc<User>) -> Account {
        Account { name: user.name.clone(), user: ArcSwapOption::new(Some(Arc::clone(user))) }
    }

    pub fn is_default(&self) -> bool {
        self.name == DEFAULT
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn users(in_cluster: bool) -> Users {
        let requirepass = Arc::<Password>::default();
        requirepass.set(Some(b"own".to_vec()));
        Users::new(requirepass, None, in_cluster, false)
    }

    fn install(users: &Users, user: User) -> Vec<String> {
        let mut next = Directory::default();
        next.users.insert(user.name.clone(), Arc::new(user));
        users.install(next, 1, |_| true).expect("it replaces any version")
    }

    #[test]
    fn logins_of_a_starting_process_end_if_the_present_users_might_have_refused_them() {
        let second = Passwords { hashes: vec![hash(b"second")], ..Passwords::of_requirepass() };
        let replaced = Passwords { has_requirepass: false, ..second.clone() };
        for (default, ends) in [
            (User { passwords: second, ..User::built_in() }, false),
            (User { passwords: replaced, ..User::built_in() }, true),
            (User { is_enabled: false, ..User::built_in() }, true),
            (User { selectors: vec![Default::default()], ..User::built_in() }, true),
        ] {
            for is_starting in [true, false] {
                let users = users(is_starting);
                let account = users.log_in(b"default", b"own").expect("the right password");
                assert_eq!(!install(&users, default.clone()).is_empty(), ends && is_starting);
                assert_eq!(users.user_of(Some(&account)).is_none(), ends && is_starting);
            }
        }
    }

    /// A frontend may skip the version in which the user did not exist.
    #[test]
    fn a_login_does_not_pass_to_a_later_user_of_the_same_name() {
        let users = users(false);
        install(&users, User::new("ann".to_owned(), 1));
        let account = users.account(b"ann").expect("it exists");
        assert_eq!(install(&users, User::new("ann".to_owned(), 3)), ["ann"]);
        assert!(users.user_of(Some(&account)).is_none() && users.account(b"ann").is_some());
    }
}
