//! Compresses a string with zstd, with or without a dictionary, or with the dictionary's [`RowCode`].
//!
//! Compressed bytes begin with a varint: twice the plain length, plus 1 for the row code. zstd's
//! frame has neither its magic number nor its optional fields.

use std::cell::RefCell;
use std::sync::Arc;

use zstd_safe::{CCtx, CDict, CParameter, CompressionLevel, DCtx, DDict, DParameter, FrameFormat, zstd_sys};

use super::rows::{LONGEST_ROW, RowCode};
use crate::varint::{put_number, take_number};

/// Level 3 saves a row about 4 bytes more, but its tables take several times the memory.
const LEVEL: CompressionLevel = 1;

/// Bytes are compressed only if that saves at least one part in this many.
pub(super) const MIN_SAVING: usize = 8;

/// The size of a dictionary. Twice as much saves a row only one byte more.
const DICTIONARY_BYTES: usize = 16 << 10;

/// A dictionary has a row code only if that takes at most this percentage of zstd's bytes.
const ROW_CODE_PERCENT: usize = 90;

thread_local! {
    static COMPRESSOR: RefCell<CCtx<'static>> = RefCell::new(compressor());
    static DECOMPRESSOR: RefCell<DCtx<'static>> = RefCell::new(decompressor());
}

/// The part of a dictionary that decompresses.
pub(crate) struct Dictionary {
    zstd: DDict<'static>,
    rows: Option<RowCode>,
}

/// A dictionary with the tables that compress.
pub(super) struct Encoder {
    tables: CDict<'static>,
    dictionary: Arc<Dictionary>,
    /// zstd's usual ratio of compressed to plain bytes. If the row code does better, zstd is not tried.
    zstd_share: f64,
}

/// A compressed string.
#[derive(Clone, Copy)]
pub(crate) struct Compressed<'a> {
    pub(crate) dictionary: Option<&'a Dictionary>,
    pub(crate) bytes: &'a [u8],
}

impl Dictionary {
    pub(super) fn allocated(&self) -> usize {
        self.zstd.sizeof() + self.rows.as_ref().map_or(0, RowCode::allocated)
    }
}

impl Encoder {
    /// Learns a dictionary from samples that stand one behind the other. `None` if they are too few.
    pub(super) fn train(samples: &[u8], lengths: &[usize]) -> Option<Encoder> {
        assert!(lengths.iter().sum::<usize>() <= samples.len());
        let count = u32::try_from(lengths.len()).ok()?;
        // zstd's default searches for the best `k`, and takes 6 MB that the allocator does not count.
        let parameters = zstd_sys::ZDICT_fastCover_params_t {
            k: 500,
            d: 8,
            f: 16,
            steps: 0,
            nbThreads: 1,
            splitPoint: 1.0,
            accel: 1,
            shrinkDict: 0,
            shrinkDictMaxRegression: 0,
            zParams: zstd_sys::ZDICT_params_t { compressionLevel: LEVEL, notificationLevel: 0, dictID: 0 },
        };
        let mut dictionary = vec![0u8; DICTIONARY_BYTES];
        // SAFETY: the call writes within `dictionary`, and reads `count` lengths and the samples
        // that they cover.
        let length = unsafe {
            zstd_sys::ZDICT_trainFromBuffer_fastCover(
                dictionary.as_mut_ptr().cast(),
                dictionary.len(),
                samples.as_ptr().cast(),
                lengths.as_ptr(),
                count,
                parameters,
            )
        };
        // An error is a number near `usize::MAX`.
        let dictionary = dictionary.get(..length)?;
        let (tables, zstd) = (CDict::try_create(dictionary, LEVEL)?, DDict::try_create(dictionary)?);
        let short = Vec::from_iter(each_value(samples, lengths).filter(|sample| sample.len() <= LONGEST_ROW));
        let size = |compress: &dyn Fn(&[u8]) -> Option<Vec<u8>>| -> usize {
            short.iter().map(|sample| compress(sample).map_or(sample.len(), |bytes| bytes.len())).sum()
        };
        let with_zstd = size(&|sample| compress_with(sample, Some(&tables)));
        let pays = |code: &RowCode| size(&|sample| encode_row(sample, code)) * 100 <= with_zstd * ROW_CODE_PERCENT;
        let (rows, zstd_share) = (RowCode::learn(&short).filter(pays), with_zstd as f64 / size(&|_| None) as f64);
        Some(Encoder { tables, dictionary: Arc::new(Dictionary { zstd, rows }), zstd_share })
    }

    pub(super) fn dictionary(&self) -> &Arc<Dictionary> {
        &self.dictionary
    }

    /// The bytes without those of the [`Dictionary`].
    pub(super) fn allocated(&self) -> usize {
        self.tables.sizeof()
    }

    /// As [`compress`], with the dictionary.
    pub(super) fn compress(&self, plain: &[u8]) -> Option<Vec<u8>> {
        let code = self.dictionary.rows.as_ref().filter(|_| plain.len() <= LONGEST_ROW);
        match code.and_then(|code| encode_row(plain, code)) {
            Some(row) if row.len() as f64 <= plain.len() as f64 * self.zstd_share => Some(row),
            row => compress_with(plain, Some(&self.tables)).into_iter().chain(row).min_by_key(Vec::len),
        }
    }
}

impl Compressed<'_> {
    /// The length of the plain string.
    pub(crate) fn len(self) -> usize {
        self.split().0 / 2
    }

    #[inline(never)]
    pub(crate) fn to_vec(self) -> Vec<u8> {
        let (head, frame) = self.split();
        let len = head / 2;
        if head % 2 == 1 {
            return self.dictionary.and_then(|it| it.rows.as_ref()).expect(OWN_BYTES).decode(frame, len);
        }
        let mut plain = Vec::with_capacity(len);
        let written = DECOMPRESSOR.with_borrow_mut(|context| match self.dictionary {
            Some(dictionary) => context.decompress_using_ddict(&mut plain, frame, &dictionary.zstd),
            None => context.decompress(&mut plain, frame),
        });
        assert_eq!(written, Ok(len), "{OWN_BYTES}");
        plain
    }

    fn split(&self) -> (usize, &[u8]) {
        let mut frame = self.bytes;
        (take_number(&mut frame).expect(OWN_BYTES) as usize, frame)
    }
}

const OWN_BYTES: &str = "the store has compressed these bytes itself";

/// `None` if that [saves too little](MIN_SAVING).
pub(crate) fn compress(plain: &[u8]) -> Option<Vec<u8>> {
    compress_with(plain, None)
}

fn compress_with(plain: &[u8], tables: Option<&CDict<'_>>) -> Option<Vec<u8>> {
    let mut bytes = Vec::with_capacity(plain.len());
    put_number(&mut bytes, 2 * plain.len() as u64);
    let mut frame = std::io::Cursor::new(&mut bytes);
    frame.set_position(frame.get_ref().len() as u64);
    // zstd fails if the frame does not fit.
    let written = COMPRESSOR.with_borrow_mut(|context| match tables {
        Some(tables) => context.compress_with_cdict(&mut frame, plain, tables),
        None => context.compress2(&mut frame, plain),
    });
    (written.is_ok() && saves_enough(plain, &bytes)).then_some(bytes)
}

fn encode_row(plain: &[u8], code: &RowCode) -> Option<Vec<u8>> {
    let mut bytes = Vec::with_capacity(plain.len());
    put_number(&mut bytes, 2 * plain.len() as u64 + 1);
    code.encode(plain, &mut bytes);
    saves_enough(plain, &bytes).then_some(bytes)
}

fn saves_enough(plain: &[u8], compressed: &[u8]) -> bool {
    compressed.len() <= plain.len() - plain.len() / MIN_SAVING
}

/// Values with these lengths, which stand one behind the other.
pub(super) fn each_value<'v>(mut values: &'v [u8], lengths: &[usize]) -> impl Iterator<Item = &'v [u8]> {
    lengths.iter().filter_map(move |length| values.split_off(..*length))
}

fn compressor() -> CCtx<'static> {
    let mut context = CCtx::create();
    for parameter in [
        CParameter::CompressionLevel(LEVEL),
        CParameter::Format(FrameFormat::Magicless),
        CParameter::ContentSizeFlag(false),
        CParameter::DictIdFlag(false),
    ] {
        context.set_parameter(parameter).expect("zstd has this parameter");
    }
    context
}

fn decompressor() -> DCtx<'static> {
    let mut context = DCtx::create();
    context.set_parameter(DParameter::Format(FrameFormat::Magicless)).expect("zstd has this parameter");
    context
}
