//! The scripts that `EVALSHA` can name.

use std::collections::{HashMap, VecDeque};
use std::sync::Arc;
use std::sync::atomic::AtomicBool;
use std::sync::atomic::Ordering::Relaxed;

use foldhash::fast::RandomState;
use forebay_script::{Script, Sha};

/// The most bytes of the scripts of each [`ScriptOrigin`]. All scripts of BullMQ take about one
/// MiB.
const MAX_BYTES: usize = 8 << 20;

/// Compiled scripts by their names.
#[derive(Default)]
pub struct ScriptCache {
    by_name: HashMap<Sha, Cached, RandomState>,
    /// By [`ScriptOrigin`]. An application that sends a new script with each EVAL must not displace
    /// the loaded ones.
    queues: [Queue; 2],
}

/// The command that has brought a script.
#[derive(Clone, Copy, PartialEq, Eq)]
pub enum ScriptOrigin {
    Eval,
    Load,
}

struct Cached {
    script: Arc<Script>,
    origin: ScriptOrigin,
    /// True if it was used since it last came to the end of its queue.
    is_used: AtomicBool,
}

/// Scripts in the order of their eviction. A script that was used gets a second chance.
#[derive(Default)]
struct Queue {
    names: VecDeque<Sha>,
    bytes: usize,
}

impl ScriptCache {
    pub fn get(&self, name: &Sha) -> Option<Arc<Script>> {
        let cached = self.by_name.get(name)?;
        cached.is_used.store(true, Relaxed);
        Some(Arc::clone(&cached.script))
    }

    pub fn insert(&mut self, script: Arc<Script>, origin: ScriptOrigin) {
        let name = script.sha;
        match self.by_name.get(&name).map(|known| known.origin) {
            Some(ScriptOrigin::Eval) if origin == ScriptOrigin::Load => {
                self.queues[ScriptOrigin::Eval as usize].names.retain(|other| *other != name);
                self.remove(&name);
            }
            Some(_) => return,
            None => {}
        }
        self.make_room(origin, script.size());
        let queue = &mut self.queues[origin as usize];
        queue.bytes += script.size();
        queue.names.push_back(name);
        self.by_name.insert(name, Cached { script, origin, is_used: AtomicBool::new(false) });
    }

    /// The number of scripts.
    pub fn count(&self) -> usize {
        self.by_name.len()
    }

    /// The memory of the scripts.
    pub fn bytes(&self) -> usize {
        self.queues.iter().map(|queue| queue.bytes).sum()
    }

    fn make_room(&mut self, origin: ScriptOrigin, bytes: usize) {
        while self.queues[origin as usize].bytes + bytes > MAX_BYTES {
            let names = &mut self.queues[origin as usize].names;
            let Some(oldest) = names.pop_front() else { return };
            if self.by_name[&oldest].is_used.swap(false, Relaxed) {
                names.push_back(oldest);
            } else {
                self.remove(&oldest);
            }
        }
    }

    fn remove(&mut self, name: &Sha) {
        if let Some(Cached { script, origin, .. }) = self.by_name.remove(name) {
            self.queues[origin as usize].bytes -= script.size();
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn add(cache: &mut ScriptCache, number: usize, origin: ScriptOrigin) -> Sha {
        let script = Script::compile(format!("return {number} --{}", "x".repeat(100_000)).as_bytes()).unwrap();
        let name = script.sha;
        cache.insert(Arc::new(script), origin);
        name
    }

    #[test]
    fn flood_of_new_scripts_spares_loaded_and_used_ones() {
        let mut cache = ScriptCache::default();
        let [unused, used, loaded] = [0, 1, 2].map(|number| add(&mut cache, number, ScriptOrigin::Eval));
        add(&mut cache, 2, ScriptOrigin::Load);
        for number in 3..300 {
            add(&mut cache, number, ScriptOrigin::Eval);
            assert!(cache.get(&used).is_some());
        }
        assert!(cache.get(&unused).is_none() && cache.get(&loaded).is_some());
        assert!(cache.bytes() <= MAX_BYTES + cache.get(&loaded).unwrap().size());
    }
}
