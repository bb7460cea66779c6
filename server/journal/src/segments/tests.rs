use std::error::Error;

use tempfile::TempDir;

use super::*;

const FIRST: u64 = 70;

/// The frames `a` and `b` in one segment, and `c` and `d` in the next. All are synced.
fn log() -> (TempDir, SegmentWriter) {
    let directory = TempDir::new().unwrap();
    let mut writer = SegmentWriter::new(directory.path(), None);
    for (segment, content) in [(FIRST, b"a"), (FIRST, b"b"), (FIRST + 1, b"c"), (FIRST + 1, b"d")] {
        writer.append(segment, false, &[content], true).unwrap();
    }
    writer.sync().unwrap();
    (directory, writer)
}

/// The content after a start, and true if the start has found damage.
fn recovered(directory: &TempDir) -> (String, bool) {
    let (Recovered { end, was_damaged, is_cut }, mut content) =
        (recover(directory.path(), FIRST, || {}, |_| {}).unwrap(), Vec::new());
    assert!(is_cut);
    if let Some(end) = end {
        let collect = |frame: &[u8]| io::Write::write_all(&mut content, frame).map_err(Box::<dyn Error>::from);
        read(directory.path(), FIRST, end, collect).unwrap();
    }
    (String::from_utf8(content).unwrap(), was_damaged)
}

fn change(directory: &TempDir, segment: u64, edit: impl FnOnce(&mut Vec<u8>)) {
    let path = path_of(directory.path(), segment);
    let mut content = fs::read(&path).unwrap();
    edit(&mut content);
    fs::write(path, content).unwrap();
}

#[test]
fn a_torn_end_is_cut_off_and_the_log_continues() {
    for lost in 1..=HEAD + 3 {
        let (directory, mut writer) = log();
        writer.append(FIRST + 1, false, &[b"e", b"ee"], true).unwrap();
        change(&directory, FIRST + 1, |content| content.truncate(content.len() - lost));
        assert_eq!(recovered(&directory), ("abcd".to_owned(), false));
        let mut writer =
            SegmentWriter::new(directory.path(), recover(directory.path(), FIRST, || {}, |_| {}).unwrap().end);
        writer.append(FIRST + 2, false, &[b"f"], true).unwrap();
        assert_eq!(recovered(&directory), ("abcdf".to_owned(), false));
    }
}

#[test]
fn each_changed_byte_is_reported_and_nothing_behind_it_is_used() {
    let size = size_of_segment(log().0.path(), FIRST).unwrap() as usize;
    for (segment, at) in [FIRST, FIRST + 1].into_iter().flat_map(|segment| (0..size).map(move |at| (segment, at))) {
        let (directory, _) = log();
        change(&directory, segment, |content| content[at] ^= 0x20);
        let frames_before = 2 * (segment - FIRST) as usize + usize::from(at >= size - HEAD - 1);
        assert_eq!(recovered(&directory), ("abcd"[..frames_before].to_owned(), true), "byte {at} of {segment}");
        let mut names = fs::read_dir(directory.path()).unwrap().map(|entry| entry.unwrap().file_name());
        assert!(names.any(|name| name.to_string_lossy().contains(".damaged-")));
        assert_eq!(recovered(&directory), ("abcd"[..frames_before].to_owned(), false), "the next start");
    }
}

#[test]
fn a_lost_end_or_a_lost_segment_is_damage() {
    for (segment, without_end, without_file) in [(FIRST, "a", ""), (FIRST + 1, "abc", "ab")] {
        let (directory, _) = log();
        change(&directory, segment, |content| content.truncate(content.len() - HEAD - 1));
        assert_eq!(recovered(&directory), (without_end.to_owned(), true));
        let (directory, _) = log();
        fs::remove_file(path_of(directory.path(), segment)).unwrap();
        assert_eq!(recovered(&directory), (without_file.to_owned(), true));
    }
}

#[test]
fn frames_count_only_up_to_the_last_commit_point() {
    for commits in [false, true] {
        let (directory, mut writer) = log();
        writer.append(FIRST + 1, false, &[b"e"], false).unwrap();
        writer.append(FIRST + 2, false, &[b"f"], false).unwrap();
        if commits {
            writer.commit().unwrap();
        }
        writer.sync().unwrap();
        assert_eq!(recovered(&directory), (if commits { "abcdef" } else { "abcd" }.to_owned(), false));
    }
}

#[test]
fn frames_behind_a_gap_count_only_for_a_later_snapshot() {
    let (directory, mut writer) = log();
    let before = writer.end(FIRST);
    writer.append(FIRST + 2, true, &[b"e"], true).unwrap();
    writer.sync().unwrap();
    assert_eq!((writer.end(FIRST), writer.end(FIRST + 2).map(|end| end.segment)), (before, Some(FIRST + 2)));
    assert_eq!(recover(directory.path(), FIRST + 2, || {}, |_| {}).unwrap().end, writer.end(FIRST + 2));
    assert_eq!(recovered(&directory), ("abcd".to_owned(), false));
}
