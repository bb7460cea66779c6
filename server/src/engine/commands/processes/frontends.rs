//! Takes questions to frontends. Each frontend has one poll under way at each node, which returns
//! the node's questions. The next poll brings the answers.

use std::collections::{HashMap, HashSet};
use std::sync::Arc;
use std::time::Duration;

use forebay_cluster::peer::{Answer, CallerStream};
use forebay_cluster::state::Member;
use futures_util::StreamExt;
use futures_util::future::join_all;
use futures_util::stream::FuturesUnordered;
use parking_lot::{Mutex, MutexGuard};
use tokio::sync::{Notify, oneshot};
use tokio::time::{sleep, timeout};

use super::wire::{Findings, ProcessRequest, Question, Questions};
use super::{ANSWER_TIME, RETRY_PAUSE};
use crate::engine::Engine;

/// Without questions, a poll is answered after this time, so that the call does not time out.
const POLL_TIME: Duration = Duration::from_secs(10);

/// Long enough for an idle link to connect again with a corrected password.
const REFUSAL_PAUSE: Duration = Duration::from_millis(300);

/// Far more than a cluster has.
const MAX_FRONTENDS: usize = 4096;

/// The frontends that poll this node.
pub(in crate::engine) struct Frontends {
    by_token: Mutex<HashMap<u64, Frontend>>,
    has_questions: Notify,
    /// The token of this process, if it is a frontend itself.
    pub(super) own_token: u64,
}

struct Frontend {
    /// The connection of its latest poll.
    connection: CallerStream,
    unsent: HashMap<u64, Question>,
    unanswered: HashMap<u64, oneshot::Sender<Findings>>,
}

impl Default for Frontends {
    fn default() -> Frontends {
        Frontends { by_token: Mutex::default(), has_questions: Notify::new(), own_token: rand::random() }
    }
}

impl Frontends {
    /// Asks all frontends except `asker`.
    pub(super) async fn ask(&self, question: &Question, asker: Option<u64>) -> Findings {
        let enter = |(token, frontend): (&u64, &mut Frontend)| {
            let (number, (sender, answer)) = (rand::random(), oneshot::channel());
            frontend.unsent.insert(number, question.clone());
            frontend.unanswered.insert(number, sender);
            self.await_answer(*token, frontend.connection.clone(), answer)
        };
        let answers = join_all(self.connected().iter_mut().filter(|(token, _)| Some(**token) != asker).map(enter));
        self.has_questions.notify_waiters();
        answers.await.into_iter().fold(Findings::default(), Findings::and)
    }

    /// A frontend that has disconnected counts as stopped. A silent one is an error, and is left
    /// out until its next poll.
    async fn await_answer(
        &self,
        token: u64,
        connection: CallerStream,
        answer: oneshot::Receiver<Findings>,
    ) -> Findings {
        tokio::select! {
            biased;
            Ok(findings) = answer => findings,
            () = connection.ended() => Findings::default(),
            () = sleep(ANSWER_TIME) => {
                self.by_token.lock().remove(&token);
                Findings::silence("a frontend")
            }
        }
    }

    /// Takes a frontend's answers, and waits for its next questions. `None` if it must poll again.
    pub(super) async fn exchange(
        &self,
        token: u64,
        answers: HashMap<u64, Findings>,
        poll: &Answer,
    ) -> Option<Questions> {
        self.note_poll(token, answers, poll.stream())?;
        let waiting = async {
            loop {
                let has_questions = self.has_questions.notified();
                let unsent = self
                    .connected()
                    .get_mut(&token)
                    .filter(|_| !poll.stream().has_ended())
                    .map(|it| std::mem::take(&mut it.unsent))?;
                if !unsent.is_empty() {
                    return Some(Questions { by_number: unsent });
                }
                has_questions.await;
            }
        };
        timeout(POLL_TIME, waiting).await.unwrap_or_else(|_| Some(Questions::default()))
    }

    fn note_poll(&self, token: u64, answers: HashMap<u64, Findings>, connection: CallerStream) -> Option<()> {
        let mut all = self.connected();
        let (unsent, mut unanswered) =
            all.remove(&token).map(|known| (known.unsent, known.unanswered)).unwrap_or_default();
        for (number, findings) in answers {
            let _too_late = unanswered.remove(&number).map(|sender| sender.send(findings));
        }
        (all.len() < MAX_FRONTENDS).then(|| drop(all.insert(token, Frontend { connection, unsent, unanswered })))
    }

    fn connected(&self) -> MutexGuard<'_, HashMap<u64, Frontend>> {
        let mut all = self.by_token.lock();
        all.retain(|_, frontend| !frontend.connection.has_ended());
        all
    }
}

/// The task of a frontend.
pub(super) async fn poll_nodes(engine: Arc<Engine>) -> ! {
    let Some(cluster) = &engine.node.cluster else { std::future::pending().await };
    let (engine, mut states, mut polled, mut polls) =
        (&*engine, cluster.state(), HashSet::new(), FuturesUnordered::new());
    loop {
        for member in engine.other_members().into_iter().filter(|member| polled.insert(member.incarnation.0)) {
            polls.push(async move {
                tokio::select! {
                    never = poll_node(engine, &member) => match never {},
                    () = engine.has_stopped(&member) => member.incarnation.0,
                }
            });
        }
        tokio::select! {
            Some(stopped) = polls.next() => drop(polled.remove(&stopped)),
            _ = states.changed() => {}
        }
    }
}

async fn poll_node(engine: &Engine, member: &Member) -> ! {
    let mut poll = ProcessRequest { frontend: Some(engine.frontends.own_token), ..ProcessRequest::default() };
    loop {
        match engine.call_member(member, &poll).await {
            Ok(Some(Questions { by_number })) => {
                poll.answers =
                    by_number.iter().map(|(number, question)| (*number, engine.answer_question(question))).collect();
            }
            Ok(None) => sleep(REFUSAL_PAUSE).await,
            Err(_) => sleep(RETRY_PAUSE).await,
        }
    }
}
