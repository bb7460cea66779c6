//! Clients that wait for elements of common lists and sorted sets by BLPOP and similar commands,
//! and producers that push numbered elements.
//!
//! Most clients wait without a time limit. The clients of the last group give up after a few
//! milliseconds, so that some elements arrive just then.

use std::collections::{BTreeMap, HashMap};
use std::net::SocketAddr;
use std::sync::atomic::{AtomicU64, Ordering::Relaxed};
use std::sync::{Arc, Mutex};
use std::thread;
use std::time::{Duration, Instant};

use rand::rngs::StdRng;
use rand::{RngExt, SeedableRng};

use super::history::Outcome;
use crate::cluster::failover_client::{CallResult, FailoverClient};
use crate::connection::Connection;
use crate::load::generator::Generator;
use crate::load::herd::raise_descriptor_limit;
use crate::process::eventually;
use crate::reply::Reply;

/// The groups of keys. The keys of a group share a slot, so a client can wait for several of them.
const GROUPS: u64 = 7;

/// The clients of the last group. They are few, so that each of them is often the first in the
/// queue.
const HURRIED: u64 = 20;

/// The longest time in milliseconds that a client of the last group waits.
const HURRIED_MILLIS: u32 = 12;

/// The two lists and the sorted set of each group.
const KEYS: [&str; 3] = ["list:0", "list:1", "sorted"];

/// The most elements that a producer pushes at once.
const AT_ONCE: usize = 4;

/// The longest pause of a producer, in microseconds. It sets the rate of the load.
const REST_MICROS: u64 = 4_000;

/// One of this many elements lets its client connect to the next node. So all nodes have clients
/// again after a node has restarted.
const RECONNECTS: u32 = 8;

/// How long a client waits for its node to accept a connection, or for a reply. It only ends a wait
/// after the node has failed without closing its connections.
const TIMEOUT: Duration = Duration::from_secs(3600);

/// The time within which each element must be taken after the last push.
const TAKEN_WITHIN: Duration = Duration::from_secs(10);

/// The most elements that a message shows.
const SHOWN: usize = 10;

/// A command that waits for elements.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Command {
    Blpop,
    Brpop,
    Blmove,
    Bzpopmin,
    Blmpop,
}

const COMMANDS: [Command; 5] = [Command::Blpop, Command::Brpop, Command::Blmove, Command::Bzpopmin, Command::Blmpop];

/// Running clients.
pub struct WaitingClients {
    shared: Arc<Shared>,
    clients: Generator<()>,
}

struct Shared {
    /// How often each element was taken, and when it was taken first.
    taken: Mutex<HashMap<u64, (u32, Instant)>>,
    /// The number of replies with elements that each client has got.
    served: Vec<AtomicU64>,
    /// For each error that leaves the effect of a command open: the most elements that such
    /// commands can have taken.
    unsure: Mutex<BTreeMap<String, u64>>,
}

/// Pushed elements whose push was acknowledged: the key of each, and the time of the
/// acknowledgement.
pub type Pushed = HashMap<u64, (String, Instant)>;

impl WaitingClients {
    /// Starts clients that know `nodes`.
    pub fn start(count: u64, nodes: &[SocketAddr], seed: u64) -> Self {
        raise_descriptor_limit();
        let shared = Arc::new(Shared {
            taken: Mutex::default(),
            served: (0..count).map(|_| AtomicU64::new(0)).collect(),
            unsure: Mutex::default(),
        });
        let mut clients = Generator::default();
        for number in 0..count {
            let is_hurried = number < HURRIED;
            let mut client = Client {
                number,
                group: if is_hurried { GROUPS - 1 } else { number / COMMANDS.len() as u64 % (GROUPS - 1) },
                command: COMMANDS[number as usize % COMMANDS.len()],
                is_hurried,
                connection: FailoverClient::new(nodes.to_vec(), number as usize, TIMEOUT),
                random: StdRng::seed_from_u64(seed ^ (number << 32)),
                shared: Arc::clone(&shared),
            };
            clients.add(Duration::ZERO, move |()| client.take());
        }
        Self { shared, clients }
    }

    /// Waits until each client without a time limit has got further elements.
    ///
    /// # Panics
    /// When a client gets none within `limit`.
    pub fn await_each_served(&self, limit: Duration) {
        let served = || self.shared.served.iter().skip(HURRIED as usize).map(|served| served.load(Relaxed));
        let before: Vec<u64> = served().collect();
        let waiting = || served().zip(&before).filter(|(now, before)| now == *before).count();
        assert!(eventually(limit, || waiting() == 0), "{} clients get no element", waiting());
    }

    /// Waits until no pushed element is left in its key, and all of them have been taken except
    /// `most_lost`. Returns the number of lost elements, and the longest time from the
    /// acknowledgement of a push until its element was taken.
    ///
    /// # Panics
    /// When an element stays although clients wait for it, or when more elements are lost.
    pub fn await_taken(&self, pushed: &Pushed, node: SocketAddr, most_lost: u64) -> (usize, Duration) {
        let mut client = Connection::open(node).expect("the node accepts connections");
        let mut untaken = Vec::new();
        let are_taken = eventually(TAKEN_WITHIN, || {
            let taken = self.shared.taken.lock().expect("no panic");
            untaken = pushed.iter().filter(|(element, _)| !taken.contains_key(element)).collect();
            drop(taken);
            untaken.len() as u64 <= most_lost
                && untaken.iter().all(|(element, (key, _))| !has_element(&mut client, key, **element))
        });
        untaken.truncate(SHOWN);
        assert!(are_taken, "clients wait, but have not got these elements: {untaken:?}; errors: {:?}", self.errors());
        let taken = self.shared.taken.lock().expect("no panic");
        let waited = |(element, (_, at)): (&u64, &(String, Instant))| Some(taken.get(element)?.1.duration_since(*at));
        let waits: Vec<Duration> = pushed.iter().filter_map(waited).collect();
        (pushed.len() - waits.len(), waits.into_iter().max().unwrap_or_default())
    }

    /// The most elements that commands can have taken although their clients got an error.
    pub fn unsure(&self) -> u64 {
        self.errors().values().sum()
    }

    /// As [`Self::unsure`], for each error.
    pub fn errors(&self) -> BTreeMap<String, u64> {
        self.shared.unsure.lock().expect("no panic").clone()
    }

    /// The elements that several clients have taken.
    pub fn repeated(&self) -> Vec<u64> {
        let taken = self.shared.taken.lock().expect("no panic");
        taken.iter().filter(|(_, (times, _))| *times > 1).map(|(element, _)| *element).collect()
    }

    /// Stops the clients. Their nodes must have ended, because most clients wait for ever.
    ///
    /// # Panics
    /// When a client has got a wrong reply.
    pub fn end(self) {
        self.clients.end();
    }
}

fn has_element(client: &mut Connection, key: &str, element: u64) -> bool {
    let reply = if key.ends_with(KEYS[2]) {
        client.command(&format!("ZSCORE {key} {element}"))
    } else {
        client.command(&format!("LPOS {key} {element}"))
    };
    !reply.is_nil()
}

struct Client {
    number: u64,
    group: u64,
    command: Command,
    is_hurried: bool,
    connection: FailoverClient,
    random: StdRng,
    shared: Arc<Shared>,
}

impl Client {
    fn take(&mut self) {
        let request = self.request();
        let elements = match self.connection.call(&request) {
            CallResult::Reply(Reply::Error(words)) => return self.note_error(&String::from_utf8_lossy(&words)),
            CallResult::Reply(reply) => self.command.elements(&reply),
            CallResult::Lost(words) => return self.note_unsure(&words),
            CallResult::NotSent(_) => return,
        };
        if !elements.is_empty() {
            self.note(&elements);
        }
    }

    fn request(&mut self) -> Vec<String> {
        let limit = if self.is_hurried {
            format!("0.{:03}", self.random.random_range(1..=HURRIED_MILLIS))
        } else {
            "0".to_owned()
        };
        let [one, other, sorted] = KEYS.map(|name| key(self.group, name));
        let moved = key(self.group, "moved");
        let words = match self.command {
            Command::Blpop => format!("BLPOP {one} {other} {limit}"),
            Command::Brpop => format!("BRPOP {other} {one} {limit}"),
            Command::Blmove => format!("BLMOVE {one} {moved} RIGHT LEFT {limit}"),
            Command::Bzpopmin => format!("BZPOPMIN {sorted} {limit}"),
            Command::Blmpop => format!("BLMPOP {limit} 2 {one} {other} LEFT COUNT 2"),
        };
        words.split(' ').map(str::to_owned).collect()
    }

    fn note(&mut self, elements: &[u64]) {
        let mut taken = self.shared.taken.lock().expect("no panic");
        for element in elements {
            taken.entry(*element).or_insert((0, Instant::now())).0 += 1;
        }
        drop(taken);
        self.shared.served[self.number as usize].fetch_add(1, Relaxed);
        if self.command == Command::Blmove {
            self.remove_moved(elements[0]);
        }
        if self.random.random_range(0..RECONNECTS) == 0 {
            self.connection.disconnect();
        }
    }

    /// Removes an element from the list to which it was moved, where it must be.
    fn remove_moved(&mut self, element: u64) {
        let request = ["LREM", &key(self.group, "moved"), "1", &element.to_string()].map(str::to_owned);
        if let CallResult::Reply(Reply::Integer(removed)) = self.connection.call(&request) {
            assert_eq!(removed, 1, "{element} was moved, and is lost");
        }
    }

    fn note_error(&mut self, words: &str) {
        if words.starts_with("UNBLOCKED") {
            // The node shuts down.
            self.connection.disconnect();
        } else if !matches!(Outcome::of_error(words), Outcome::Refused(_)) {
            self.note_unsure(words);
        }
    }

    fn note_unsure(&self, words: &str) {
        let most = if self.command == Command::Blmpop { 2 } else { 1 };
        *self.shared.unsure.lock().expect("no panic").entry(words.to_owned()).or_default() += most;
    }
}

impl Command {
    /// The elements in a reply.
    ///
    /// # Panics
    /// When the reply has another form.
    fn elements(self, reply: &Reply) -> Vec<u64> {
        let numbers = |replies: &[Reply]| replies.iter().map(|one| one.words().parse().expect("a number")).collect();
        match (self, reply) {
            _ if reply.is_nil() => Vec::new(),
            (Command::Blmove, Reply::Bulk(_)) => numbers(std::slice::from_ref(reply)),
            (Command::Blmpop, Reply::Array(items)) => numbers(items[1].items().expect("elements")),
            (_, Reply::Array(items)) => numbers(&items[1..2]),
            _ => panic!("the reply to {self:?} is {reply}"),
        }
    }
}

fn key(group: u64, name: &str) -> String {
    format!("{{{group}}}:{name}")
}

/// Running producers.
pub struct Producers(Generator<Pushed>);

impl Producers {
    /// Starts producers that know `nodes`. No element is pushed twice if each call has another
    /// `round`.
    pub fn start(count: u64, nodes: &[SocketAddr], round: u64, seed: u64) -> Self {
        let mut producers = Generator::default();
        for number in 0..count {
            let first = (round * count + number) << 32;
            let client = FailoverClient::new(nodes.to_vec(), number as usize, TIMEOUT);
            producers.add(Duration::ZERO, produce(client, StdRng::seed_from_u64(seed ^ first), first));
        }
        Self(producers)
    }

    /// Stops the producers and returns the elements whose push was acknowledged.
    pub fn end(self) -> Pushed {
        self.0.end().into_iter().flatten().collect()
    }
}

/// Pushes numbers from `next` on to random keys.
fn produce(mut client: FailoverClient, mut random: StdRng, mut next: u64) -> impl FnMut(&mut Pushed) {
    move |pushed| {
        let name = KEYS[random.random_range(0..KEYS.len())];
        let key = key(random.random_range(0..GROUPS), name);
        let elements: Vec<u64> = (next..).take(random.random_range(1..=AT_ONCE)).collect();
        next += elements.len() as u64;
        let command = if name == KEYS[2] { "ZADD" } else { "RPUSH" };
        let mut request = vec![command.to_owned(), key.clone()];
        for element in elements.iter().map(u64::to_string) {
            request.extend(std::iter::repeat_n(element, if command == "ZADD" { 2 } else { 1 }));
        }
        if let CallResult::Reply(Reply::Integer(_)) = client.call(&request) {
            let now = Instant::now();
            pushed.extend(elements.into_iter().map(|element| (element, (key.clone(), now))));
        }
        thread::sleep(Duration::from_micros(random.random_range(0..REST_MICROS)));
    }
}
