//! Takes the binary's code out of the resident memory, because much of it runs only at the start.
//!
//! The pages stay in the page cache, where the kernel can reclaim them early. Their next use maps
//! them again.

use std::ops::Range;

/// Luau needs this library, but hardly ever runs its code. It has a megabyte.
const CPP_LIBRARY: &str = "/libstdc++.so";

/// Unmaps the pages of the binary and of [`CPP_LIBRARY`] that the process has not changed.
pub(super) fn release_code() {
    let mappings = std::fs::read_to_string("/proc/self/smaps").unwrap_or_default();
    let binary = std::env::current_exe().unwrap_or_default();
    let of_binary = unchanged_parts(&mappings, |file| file == binary.to_string_lossy());
    for range in of_binary.into_iter().chain(unchanged_parts(&mappings, |file| file.contains(CPP_LIBRARY))) {
        let start = std::ptr::without_provenance_mut(range.start);
        // SAFETY: the range is read-only, and all its pages equal the file's, from which the kernel
        // maps them again. Neither file is ever unloaded.
        unsafe { libc::madvise(start, range.len(), libc::MADV_DONTNEED) };
    }
}

/// The read-only mappings of a file up to its code, unless they have anonymous pages, as for a
/// debugger's breakpoints. Later mappings have the loader's relocations, which QEMU does not show
/// as anonymous.
fn unchanged_parts(mappings: &str, is_file: impl Fn(&str) -> bool) -> Vec<Range<usize>> {
    let (mut parts, mut candidate, mut has_passed_code) = (Vec::new(), None, false);
    for line in mappings.lines() {
        match Vec::from_iter(line.split_whitespace().take(2))[..] {
            ["Anonymous:", "0"] => parts.extend(candidate.take()),
            [field, _] if field.ends_with(':') => {}
            _ if has_passed_code => break,
            [range, access @ ("r--p" | "r-xp")] if line.find('/').is_some_and(|at| is_file(&line[at..])) => {
                has_passed_code = access == "r-xp";
                let address = |text| usize::from_str_radix(text, 16).ok();
                candidate = range.split_once('-').and_then(|(start, end)| Some(address(start)?..address(end)?));
            }
            _ => candidate = None,
        }
    }
    parts
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_unchanged_read_only_pages_of_the_binary_are_released() {
        let mapping = |head: &str, anonymous: u32| format!("{head}\nRss:  8 kB\nAnonymous:  {anonymous} kB\n");
        let released = |breakpoints| {
            let mappings = [
                mapping("0100-0200 r-xp 00000000 fe:00 9    /usr/lib/libc.so.6", 0),
                mapping("1000-2000 r--p 00000000 fe:00 7    /opt/my app/forebay", 0),
                mapping("2000-5000 r-xp 00001000 fe:00 7    /opt/my app/forebay", breakpoints),
                mapping("5000-6000 r--p 00004000 fe:00 7    /opt/my app/forebay", 0),
                mapping("6000-7000 rw-p 00005000 fe:00 7    /opt/my app/forebay", 0),
            ];
            Vec::from_iter(
                unchanged_parts(&mappings.concat(), |file| file == "/opt/my app/forebay")
                    .iter()
                    .map(|it| (it.start, it.end)),
            )
        };
        assert_eq!(released(0), [(0x1000, 0x2000), (0x2000, 0x5000)]);
        assert_eq!(released(4), [(0x1000, 0x2000)]);
    }

    #[test]
    #[cfg(target_os = "linux")]
    fn the_process_goes_on_with_less_resident_code() {
        let before = super::super::total_and_code().1;
        release_code();
        assert!(super::super::total_and_code().1 < before);
    }
}
