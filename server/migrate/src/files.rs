//! Imports RDB files. All files are read to their end first, so a damaged file changes nothing.

use std::fs::File;
use std::os::unix::fs::{FileExt, MetadataExt};
use std::path::Path;

use forebay_rdb::{RdbItem, RdbProblem, RdbReader, payload};

use super::address::ServerAddress;
use super::backup::CLUSTER_FIELD;
use super::instance::{Held, MOST_KEYS};
use super::progress::{Progress, Tally};
use super::resume::{Bookmark, Bookmarks};
use super::target::Target;
use super::verify::{self, Comparison};
use super::{MigrateError, Outcome, file_error, refused, unix_now};
use crate::command_line::ImportOptions;

/// The bytes of a file between two bookmarks, and the most bytes of a batch that is verified.
const STEP: u64 = 1 << 20;

/// `redis-cli --rdb -` leaves a mark of this many hexadecimal digits behind the data.
const MARK: usize = 40;

const FROM_AOF: &str =
    "start Redis or Valkey on the append-only files, and import from that server, or the file of its SAVE";

/// The start of the names of a node's append-only log.
const OWN_LOG: &str = "appendonly.log";

const FROM_OWN_LOG: &str = "copy snapshot.rdb and its log into an empty directory, without a suffix .unused, start a \
                            node on it, and import from that node";

struct RdbFile<'f> {
    path: &'f Path,
    size: u64,
    /// Changes when the file does.
    identity: String,
}

pub(super) fn import(address: &ServerAddress, options: &ImportOptions, progress: &Progress) -> Outcome {
    let files = options.files.iter().map(|path| RdbFile::new(path)).collect::<Outcome<Vec<_>>>()?;
    let total = files.iter().map(|file| file.size).sum();
    // A wrong address is reported before the files are read, which can take minutes.
    Target::open(address, progress)?;
    progress.begin("checking", total);
    files.iter().try_for_each(|file| file.check(options, progress))?;
    let mut target = Target::open(address, progress)?;
    if options.copies {
        progress.begin("copying", total);
        let bookmarks = Bookmarks::open(options.resume.as_deref())?;
        bookmarks.close(files.iter().try_for_each(|file| file.copy(&mut target, &bookmarks, progress)))?;
        target.check_evictions()?;
    }
    if options.verifies {
        progress.begin("verifying", total);
        files.iter().try_for_each(|file| file.verify(&mut target, progress))?;
        verify::conclude(progress);
    }
    Ok(())
}

impl<'f> RdbFile<'f> {
    fn new(path: &'f Path) -> Outcome<RdbFile<'f>> {
        if !path.exists() {
            let problem = format!("{}: there is no such file", path.display());
            return Err(refused(problem, "name an RDB file, or a running server as redis://HOST:PORT"));
        }
        let metadata = path.metadata().map_err(file_error(path))?;
        let name = path.file_name().unwrap_or_default().to_string_lossy();
        if name.starts_with(OWN_LOG) {
            return Err(refused(format!("{} is a part of an append-only log", path.display()), FROM_OWN_LOG));
        }
        if name == "appendonlydir" || name.ends_with(".incr.aof") || name.ends_with(".aof.manifest") {
            return Err(refused(format!("{} is a part of an append-only file", path.display()), FROM_AOF));
        }
        if !metadata.is_file() {
            let hint = "an import reads each file twice, so save a pipe to a file first";
            return Err(refused(format!("{} is not a regular file", path.display()), hint));
        }
        let identity = format!("{} ({} bytes, changed at {})", path.display(), metadata.len(), metadata.mtime());
        Ok(RdbFile { path, size: metadata.len(), identity })
    }

    /// Reads the whole file, and refuses the first part of an append-only file.
    fn check(&self, options: &ImportOptions, progress: &Progress) -> Outcome {
        let (mut is_base, mut log) = (false, None);
        self.read(progress, |item, _| {
            if matches!(item, RdbItem::Aux { name: CLUSTER_FIELD, .. }) && !options.is_restore {
                let file = self.path.display();
                progress
                    .say(&format!("note: {file} is a backup. Only `forebay restore` restores its users and groups"));
            }
            is_base |= matches!(item, RdbItem::Aux { name: b"aof-base", value: b"1" });
            if let RdbItem::Aux { name: b"forebay-log", value } = item {
                log = String::from_utf8_lossy(value).split(' ').next().map(|segment| format!("{OWN_LOG}.{segment}"));
            }
            Ok(())
        })?;
        let is_beside = |name: String| self.path.with_file_name(name).exists();
        let suffix = self.path.extension().unwrap_or_default().display();
        if log.is_some_and(|log| is_beside(format!("{log}.{suffix}")) || is_beside(log)) {
            let problem = format!("{} lacks the writes in the files {OWN_LOG}.* next to it", self.path.display());
            return Err(refused(problem, FROM_OWN_LOG));
        }
        if is_base && !self.has_only_empty_increments() {
            let problem = "is the base of an append-only file, and lacks the commands of its .incr.aof files";
            return Err(refused(format!("{} {problem}", self.path.display()), FROM_AOF));
        }
        Ok(())
    }

    fn has_only_empty_increments(&self) -> bool {
        let folder = self.path.canonicalize().ok().and_then(|path| path.parent()?.read_dir().ok());
        let increments = folder
            .into_iter()
            .flatten()
            .flatten()
            .filter(|it| it.file_name().as_encoded_bytes().ends_with(b".incr.aof"));
        increments.map(|file| file.path().metadata().map_or(u64::MAX, |metadata| metadata.len())).max() == Some(0)
    }

    fn check_end(&self, end: u64) -> Outcome {
        let (left, mut mark) = (self.size.saturating_sub(end), [0; MARK]);
        let is_mark = left == MARK as u64
            && File::open(self.path).and_then(|file| file.read_exact_at(&mut mark, end)).is_ok()
            && mark.iter().all(u8::is_ascii_hexdigit);
        if left == 0 || is_mark {
            return Ok(());
        }
        let problem =
            format!("{} has {left} bytes after its RDB data, as an append-only file does", self.path.display());
        Err(refused(problem, FROM_AOF))
    }

    /// Visits each item with the offset of the item before it. Returns the offset of the end.
    fn read(&self, progress: &Progress, mut visit: impl FnMut(RdbItem<'_>, u64) -> Outcome) -> Outcome<u64> {
        let unreadable = |error| MigrateError::Rdb { path: self.path.to_owned(), error };
        let mut reader = RdbReader::new(File::open(self.path).map_err(file_error(self.path))?).map_err(unreadable)?;
        let mut offset = 0;
        while let Some(item) = reader.next_item().map_err(unreadable)? {
            visit(item, offset)?;
            progress.check_stop()?;
            progress.advance(reader.offset() - std::mem::replace(&mut offset, reader.offset()));
        }
        self.check_end(reader.offset()).map(|()| offset)
    }

    fn copy(&self, target: &mut Target<'_>, bookmarks: &Bookmarks, progress: &Progress) -> Outcome {
        let mut confirmed = 0;
        if let Some(Bookmark::Offset(offset)) = bookmarks.get(&self.identity, target) {
            progress.say(&format!("continuing {} at byte {offset}", self.path.display()));
            confirmed = offset;
        }
        let end = self.read(progress, |item, offset| {
            if offset >= confirmed + STEP {
                confirmed = offset;
                target.finish()?;
                bookmarks.set(&self.identity, target, Bookmark::Offset(offset))?;
            }
            if offset < confirmed { Ok(()) } else { copy_item(item, target, progress) }
        })?;
        target.finish()?;
        bookmarks.set(&self.identity, target, Bookmark::Offset(end))
    }

    fn verify(&self, target: &mut Target<'_>, progress: &Progress) -> Outcome {
        let comparison = Comparison { progress, has_exact_deadlines: true };
        let (mut keys, mut states, mut batch_db, mut batch_start) = (Vec::new(), Vec::new(), 0, 0);
        self.read(progress, |item, offset| {
            let RdbItem::Key { db, key, deadline, value } = item else { return Ok(()) };
            if db != batch_db || keys.len() == MOST_KEYS || offset >= batch_start + STEP {
                comparison.compare(
                    &mut target.instance,
                    batch_db,
                    &std::mem::take(&mut keys),
                    &std::mem::take(&mut states),
                )?;
                (batch_db, batch_start) = (db, offset);
            }
            keys.push(key.to_vec());
            states.push(Held::Value { payload: payload::of_read_value(value), deadline });
            Ok(())
        })?;
        comparison.compare(&mut target.instance, batch_db, &keys, &states)
    }
}

fn copy_item(item: RdbItem<'_>, target: &mut Target<'_>, progress: &Progress) -> Outcome {
    match item {
        RdbItem::Aux { .. } => {}
        RdbItem::Function(source) => target.load_library(source)?,
        RdbItem::Module { db, key, type_name } => {
            target.lose(&RdbProblem::Module(type_name).to_string(), db, key);
        }
        RdbItem::Key { deadline: Some(deadline), .. } if deadline <= unix_now() => progress.add(Tally::Expired, 1),
        RdbItem::Key { db, key, deadline, value } => {
            target.write(db, key, &Held::Value { payload: payload::of_read_value(value), deadline }, Tally::Copied)?;
        }
    }
    Ok(())
}
