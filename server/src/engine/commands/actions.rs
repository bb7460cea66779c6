//! Runs the [`AsyncAction`] with which a request ends.

use std::sync::atomic::Ordering::Relaxed;

use forebay_resp::{Args, Reply};

use crate::command::call::AsyncAction;
use crate::command::session::Session;
use crate::engine::remote::retries::RetryBudget;
use crate::engine::{Engine, Step};

impl Engine {
    /// Large futures are boxed, so that the future of every other request stays small.
    pub(in crate::engine) async fn run_action(
        &self,
        session: &mut Session,
        args: Args<'_>,
        reply: &mut Reply,
        action: AsyncAction,
        retries: &mut RetryBudget,
    ) -> Step {
        let (mut clock, mut closes) = (self.node.clock.instant(), false);
        let done = match action {
            AsyncAction::Split(merge) => Box::pin(self.split(session, args, reply, merge, retries)).await,
            AsyncAction::Everywhere(merge) => Box::pin(self.everywhere(session, args, reply, merge, retries)).await,
            AsyncAction::RepeatFlush => Box::pin(self.repeat_flush(session, args, reply, retries)).await,
            AsyncAction::Sync(limit) => Box::pin(self.sync(session, limit, reply)).await,
            AsyncAction::Port(request) => Box::pin(self.serve_port(session, request, args, reply)).await,
            AsyncAction::ListQueries => Box::pin(self.list_queries(reply)).await,
            AsyncAction::AtMember => Box::pin(self.ask_a_member(session, args, reply, retries)).await,
            AsyncAction::ShareClasses(classes) => Box::pin(self.share_classes(session, classes, reply, retries)).await,
            AsyncAction::Users(edit) => Box::pin(self.edit_users(session, edit, args, reply)).await,
            AsyncAction::Transaction => Box::pin(self.finish_transaction(session, args, reply)).await,
            AsyncAction::KeyByKey(merge) => {
                session.commits.forget();
                self.key_by_key(session, args, reply, merge).await
            }
            AsyncAction::Processes => {
                let (done, step) = Box::pin(self.run_in_all_processes(session, args, reply)).await;
                closes = matches!(step, Step::Close);
                done
            }
            AsyncAction::Replicas(goal) => {
                reply.integer(self.count_replicas(session, args, goal).await as i64);
                Ok(())
            }
            AsyncAction::Logs(goal) => Box::pin(self.count_logs(session, args, goal, reply)).await,
            AsyncAction::Element => {
                // An element may announce a commit, which the next request of the pipeline reads.
                session.commits.forget();
                let done = Box::pin(self.finish_blocking(session, args, reply)).await;
                // The time of waiting does not count.
                clock = self.node.clock.instant();
                // The requests behind a wait that the client has given up do not run.
                closes = done == Ok(false) && session.client.has_left.load(Relaxed);
                done.map(drop)
            }
            AsyncAction::Save => {
                let saved = Box::pin(self.node.snapshots.save()).await.map(|()| reply.ok());
                saved.map_err(|reason| format!("ERR no snapshot was saved: {reason}").into())
            }
            AsyncAction::SaveAndShutDown => {
                let Err(reason) = Box::pin(self.node.snapshots.save()).await else {
                    self.node.snapshots.saves_at_the_end.store(true, Relaxed);
                    self.node.gates.request_shutdown();
                    return Step::Close;
                };
                let hint = "SHUTDOWN NOSAVE gives up the unsaved keys";
                Err(format!("ERR Errors trying to SHUTDOWN. No snapshot was saved: {reason}. {hint}").into())
            }
            AsyncAction::TrackingReady => {
                self.node.tracking.subscriptions.wait_until_ready().await;
                reply.ok();
                Ok(())
            }
        };
        let step = self.end(session, self.resolved(args), args, reply, done, &mut clock);
        if closes { Step::Close } else { step }
    }
}
