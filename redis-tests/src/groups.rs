//! The groups files of tests.

const HEADER: &str = "[[group]]\n";

/// Adds `invalidated_by = []` to each group that lacks the setting. Many tests count loads, or
/// change rows behind the cache, and a feed would remove their entries at any moment.
pub fn followed_only_on_request(text: &str) -> String {
    let mut parts = text.split(HEADER);
    let head = parts.next().unwrap_or_default().to_owned();
    parts.fold(head, |text, group| {
        text + HEADER + if group.contains("invalidated_by") { "" } else { "invalidated_by = []\n" } + group
    })
}
