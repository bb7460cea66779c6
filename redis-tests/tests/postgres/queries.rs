//! An application's queries are cached as they are, and deployed with their service.

mod arrays;
pub(crate) mod learned;
mod orms;
mod sets;
mod spellings;
mod suggest;

use forebay_redis_tests::reply::Reply;

use super::feeds::derived::Store;

/// A group with derived rules, which is named after its key's prefix.
fn group(key: &str, load: &str, shape: &str) -> String {
    let name = key.split(':').next().unwrap_or_default();
    format!(
        "[[group]]\nname = '{name}'\nkey = '{key}'\nload = '''{load} '''\nas = '{shape}'\ninvalidated_by = 'auto'\n"
    )
}

/// Reads a key that may have spaces and quotes.
fn get(store: &mut Store, key: &str) -> Reply {
    Reply::parse(&store.client.call(&["GET", key]).expect("the node replies"))
}
