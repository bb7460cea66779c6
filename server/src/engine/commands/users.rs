//! Edits the users. The client's process derives the next version, and the cluster accepts it only
//! if no other edit came first.

use std::path::PathBuf;
use std::sync::Arc;
use std::sync::atomic::Ordering::{Acquire, Relaxed, Release};
use std::time::Duration;

use bytes::Buf;
use forebay_resp::{Args, Reply, take_number};
use tracing::{info, warn};

use crate::base::error::CommandError;
use crate::command::acl::file::FileUsers;
use crate::command::acl::{agreed, edit, file, screen};
use crate::command::call::UsersEdit;
use crate::command::session::{EntryPort, Session};
use crate::engine::Engine;
use crate::engine::remote::merge::unexpected_reply;
use crate::engine::remote::retries::RetryBudget;
use crate::redis::clients::{Client, Order};
use crate::redis::users::Directory;

/// The pause after the users of `--aclfile` could not be applied at the start.
const APPLY_AGAIN: Duration = Duration::from_secs(5);

impl Engine {
    /// Runs `ACL SETUSER`, `DELUSER`, `LOAD` or `SAVE`, or a frontend's proposal.
    pub(super) async fn edit_users(
        &self,
        session: &mut Session,
        kind: UsersEdit,
        args: Args<'_>,
        reply: &mut Reply,
    ) -> Result<(), CommandError> {
        // A client that removes its own user gets the reply first.
        session.client.edits_users.store(true, Relaxed);
        let done = self.run_edit(session, kind, args, reply).await;
        session.client.edits_users.store(false, Relaxed);
        let is_removed = self.node.users.user_of(session.account.as_deref()).is_none();
        if !session.caller.is_internal && (is_removed || agreed::has_lost_channel(&self.node, &session.client)) {
            session.client.order(Order::Kill);
        }
        done
    }

    async fn run_edit(
        &self,
        session: &mut Session,
        kind: UsersEdit,
        args: Args<'_>,
        reply: &mut Reply,
    ) -> Result<(), CommandError> {
        match kind {
            UsersEdit::Set => {
                self.change_users(session, Some(args), |known| edit::set_user(&self.node, known, args)).await?;
                if edit::sets_default_passwords(args) {
                    self.node.users.end_override();
                }
                reply.ok();
            }
            UsersEdit::Delete => {
                let (before, after) =
                    self.change_users(session, Some(args), |known| edit::delete_users(known, args)).await?;
                reply.integer((before.users.len() - after.users.len()) as i64);
            }
            UsersEdit::Load => self.load_users(session, args).await.map(|()| reply.ok())?,
            UsersEdit::Save => self.save_users(session, args).await.map(|()| reply.ok())?,
            UsersEdit::Propose => {
                let version = forebay_store::parse_integer(&args[1]).ok_or(CommandError::NotAnInteger)?;
                let text = str::from_utf8(&args[2]).map_err(|_| CommandError::Syntax)?;
                reply.integer(self.propose_users(session, version as u64, text).await?.unwrap_or(0) as i64);
            }
        }
        Ok(())
    }

    async fn load_users(&self, session: &mut Session, args: Args<'_>) -> Result<(), CommandError> {
        let (path, context) = (self.users_file()?, edit::context(&self.node));
        let users = off_thread(move || file::read(&path, &context)).await;
        let users = users.map_err(|problem| format!("ERR {problem}. No user was changed"))?;
        self.change_users(session, Some(args), |known| Ok(edit::replace_users(known, &users))).await?;
        self.node.users.end_override();
        Ok(())
    }

    /// The cluster learns the file's digest first, so that no restart applies the file again.
    async fn save_users(&self, session: &mut Session, args: Args<'_>) -> Result<(), CommandError> {
        let path = self.users_file()?;
        let (_, saved) =
            self.change_users(session, Some(args), |known| Ok(edit::replace_users(known, &known.users))).await?;
        let write = move || {
            let text = file::write(&saved.users)?;
            forebay_cluster::files::store(&path, &text).map_err(|error| format!("{}: {error}", path.display()))
        };
        off_thread(write).await.map_err(|problem| format!("ERR the users were not saved: {problem}").into())
    }

    fn users_file(&self) -> Result<PathBuf, CommandError> {
        self.node.users.file.clone().ok_or(CommandError::text(
            "ERR This Redis instance is not configured to use an ACL file. Start the node with --aclfile FILE",
        ))
    }

    /// Applies the users of `--aclfile` at the start, if they are new to the cluster.
    pub async fn apply_users_file(&self, users: FileUsers) {
        let node = &self.node;
        let _is_open = node.changes.subscribe().wait_for(|_| !node.users.awaits_cluster.load(Acquire)).await.is_ok();
        let client = Arc::new(Client::of_peers(node.clock.unix_millis()));
        let mut session = Session::new(client, node.http_worker(), true, EntryPort::Open);
        session.caller.is_internal = true;
        let digest = file::digest(&users);
        // Among several nodes, an earlier file is probably one that was not updated.
        let is_new = |known: &Directory| match known.files.iter().rev().position(|loaded| *loaded == digest) {
            Some(newer) => newer > 0 && !node.is_frontend() && node.topology.load().is_alone(),
            None => true,
        };
        let apply = |known: &Directory| {
            is_new(known).then(|| edit::replace_users(known, &users)).ok_or(CommandError::text("the file is known"))
        };
        while is_new(&node.users.directory()) {
            match self.change_users(&mut session, None, apply).await {
                Ok(_) => info!(users = users.len(), "the users of --aclfile are applied"),
                Err(_) if !is_new(&node.users.directory()) => {}
                Err(error) => {
                    warn!(%error, "the users of --aclfile are not applied yet");
                    tokio::time::sleep(APPLY_AGAIN).await;
                }
            }
        }
        if file::digest(&node.users.directory().users) != digest {
            warn!("the users have changed since --aclfile was applied, and stay so: ACL LOAD returns to the file");
        }
        node.users.awaits_file.store(false, Release);
    }

    /// Returns the versions before and after an edit, when all nodes use the latter. Even an edit
    /// without effect is proposed, because this process may have a former version.
    async fn change_users(
        &self,
        session: &mut Session,
        request: Option<Args<'_>>,
        edit: impl Fn(&Directory) -> Result<Directory, CommandError>,
    ) -> Result<(Arc<Directory>, Directory), CommandError> {
        let mut retries = RetryBudget::new(session.entry_port);
        loop {
            let known = self.node.users.directory();
            request.map_or(Ok(()), |args| screen::request(&self.node, session, self.resolved(args), args))?;
            let next = edit(&known)?;
            if self.agree_on_users(session, &next, &mut retries).await? {
                return Ok((known, next));
            }
            if self.node.users.directory().version == known.version {
                self.wait_for_epoch_or_fail(self.node.topology.load().epoch() + 1, &mut retries).await?;
            } else {
                // The time limit is for a cluster that makes no progress.
                retries = RetryBudget::new(session.entry_port);
            }
        }
    }

    /// False if another edit came first.
    async fn agree_on_users(
        &self,
        session: &mut Session,
        next: &Directory,
        retries: &mut RetryBudget,
    ) -> Result<bool, CommandError> {
        let text = agreed::encode(next)?;
        let Some(cluster) = &self.node.cluster else {
            let is_next = agreed::install(&self.node, next.clone(), 0, |version| version + 1 == next.version);
            // Ends the attempts of waiting clients, as a new epoch does.
            self.node.changes.send_modify(|_| {});
            return Ok(is_next);
        };
        if cluster.member().is_some() {
            return Ok(self.propose_users(session, next.version, &text).await?.is_some());
        }
        let (version, mut answer) = (next.version.to_string(), Reply::new());
        let request = ["forebay.users", &version, &text].map(str::as_bytes);
        self.ask_a_member(session, Args::from(&request), &mut answer, retries).await?;
        let epoch = take_number(&mut answer.copy_to_bytes(answer.len()), b':').ok_or_else(unexpected_reply)? as u64;
        while self.node.topology.load().epoch() < epoch {
            let unsure = |_| CommandError::text("UNSURE the users have changed, but this frontend lacks the change");
            self.wait_for_epoch_or_fail(epoch, retries).await.map_err(unsure)?;
        }
        Ok(epoch > 0)
    }

    /// Returns the epoch of the new version, when all nodes use it. `None` if it is not the next.
    async fn propose_users(
        &self,
        session: &mut Session,
        version: u64,
        text: &str,
    ) -> Result<Option<u64>, CommandError> {
        let member = self.node.member().ok_or(CommandError::Down)?;
        let Some(epoch) = member.agree(agreed::replace(version, text)).await? else { return Ok(None) };
        self.await_epoch_everywhere(session, epoch, &Reply::new(), &mut RetryBudget::new(EntryPort::Open)).await?;
        Ok(Some(epoch))
    }
}

/// A slow disk must not stop the worker's other connections.
async fn off_thread<T: Send + 'static>(work: impl FnOnce() -> Result<T, String> + Send + 'static) -> Result<T, String> {
    forebay_platform::spawn_blocking(work).await.map_err(|error| error.to_string())?
}
