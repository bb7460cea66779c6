//! Recognizes a read whose text differs from an earlier one only in its lifted values. An ORM's
//! text has hundreds of tokens, and comparing it takes a tenth of the time of lifting it again.
//!
//! **Invariant.** *A template gives the result that lifting the text would give.*
//!
//! 1. The text equals the template outside the gaps, and each gap has one literal, by the lexer.
//! 2. The literal begins as the template's did, with a digit or a quote. So the token before it
//!    ends at the same place, and all tokens besides the literals are the same.
//! 3. Lifting depends only on a literal's type, and that is compared.

use std::hash::BuildHasher;
use std::sync::Arc;
use std::sync::atomic::AtomicUsize;
use std::sync::atomic::Ordering::Relaxed;

use dashmap::DashMap;
use foldhash::fast::RandomState;
use forebay_origin::Token;

use super::lift::{Lifted, write_literal};
use crate::texts::{Text, Texts};

/// The most bytes of all templates. At this limit, all are forgotten.
const MAX_BYTES: usize = 4 << 20;

/// The estimated bytes of a template besides its text. The list of its head has room for four.
const BYTES_BESIDE_TEXT: usize = 512;

/// The most templates with the same head. A further one replaces the oldest.
const MAX_PER_HEAD: usize = 16;

/// A text with more values has no template. Its lists vary in length, so most comparisons would
/// fail late.
const MAX_GAPS: usize = 32;

/// The bytes that [`head`] searches in one step.
const CHUNK: usize = 64;

/// The templates, by the hash of their [`head`].
#[derive(Default)]
pub(crate) struct Templates {
    by_head: DashMap<u64, Vec<Template>, RandomState>,
    bytes: AtomicUsize,
}

/// A client's text without its lifted values.
struct Template {
    /// The text before the first gap.
    beginning: Box<str>,
    gaps: Box<[Gap]>,
    /// The oids that the client has given.
    types: Box<[u32]>,
    /// Without values.
    result: LiftedRead,
}

struct Gap {
    of: u32,
    /// The text up to the next gap.
    after: Box<str>,
}

/// A read with parameters in place of its values.
#[derive(Clone)]
pub(crate) struct LiftedRead {
    pub(crate) text: Arc<Text>,
    /// The number of parameters that the client binds. The lifted values follow them.
    pub(crate) parameters: usize,
    /// The lifted values in JSON, with commas between them.
    pub(crate) values: Vec<u8>,
    /// True if a string may be a time or an amount, which Postgres reads with the settings at the
    /// `Parse`.
    pub(crate) depends_on_parse: bool,
}

impl Templates {
    #[inline]
    pub(super) fn find(&self, sql: &str, types: &[u32]) -> Option<LiftedRead> {
        let templates = self.by_head.get(&self.by_head.hasher().hash_one(head(sql)))?;
        templates.iter().find_map(|template| template.fill(sql, types))
    }

    /// Lifts a text, and keeps its template. `tokens` are those of `sql`.
    pub(super) fn lift(&self, sql: &str, tokens: &[Token<'_>], types: &[u32], texts: &Texts) -> LiftedRead {
        let highest = tokens.iter().filter_map(Token::parameter).max().map_or(0, |index| index + 1);
        let parameters = types.len().max(highest);
        let mut all_types = types.to_vec();
        all_types.resize(parameters, 0);
        let lifted = super::lift::lift(tokens, all_types);
        let pieces = split(sql, tokens, &lifted).filter(|(beginning, _)| beginning.len() >= head(sql).len());
        let count = |tokens: &[Token<'_>]| tokens.iter().filter(|token| is_string_with_digit(token)).count();
        let mut result = LiftedRead {
            text: texts.text(lifted.sql, lifted.types),
            parameters,
            values: Vec::new(),
            depends_on_parse: count(tokens) > lifted.literals.into_iter().map(|literal| count(&tokens[literal])).sum(),
        };
        if let Some((beginning, gaps)) = pieces {
            self.add(sql, Template { beginning, gaps, types: types.into(), result: result.clone() });
        }
        result.values = lifted.values;
        result.depends_on_parse = tokens.iter().any(is_string_with_digit);
        result
    }

    pub(crate) fn clear(&self) {
        self.bytes.store(0, Relaxed);
        self.by_head.clear();
    }

    fn add(&self, sql: &str, template: Template) {
        let bytes = sql.len() + size_of_val(&*template.gaps) + size_of_val(&*template.types) + BYTES_BESIDE_TEXT;
        if self.bytes.fetch_add(bytes, Relaxed) > MAX_BYTES {
            self.clear();
        }
        let mut templates = self.by_head.entry(self.by_head.hasher().hash_one(head(sql))).or_default();
        if templates.len() == MAX_PER_HEAD {
            templates.remove(0);
        }
        templates.push(template);
    }
}

impl Template {
    #[inline]
    fn fill(&self, sql: &str, types: &[u32]) -> Option<LiftedRead> {
        let mut rest = sql.strip_prefix(&*self.beginning).filter(|_| *self.types == *types)?;
        let (mut values, mut depends_on_parse) = (Vec::new(), self.result.depends_on_parse);
        for gap in &self.gaps {
            let literal = Token::first(rest).filter(is_plain)?;
            values.reserve(literal.text.len() + r#","""#.len());
            values.extend((!values.is_empty()).then_some(b','));
            write_literal(&literal, &mut values).filter(|of| *of == gap.of)?;
            depends_on_parse |= is_string_with_digit(&literal);
            rest = rest[literal.text.len()..].strip_prefix(&*gap.after)?;
        }
        rest.is_empty().then(|| LiftedRead { values, depends_on_parse, ..self.result.clone() })
    }
}

/// The text before the first literal, and the gaps. `None` unless each literal is one plain token.
fn split(sql: &str, tokens: &[Token<'_>], lifted: &Lifted) -> Option<(Box<str>, Box<[Gap]>)> {
    if lifted.literals.len() > MAX_GAPS {
        return None;
    }
    let (mut end, mut gaps) = (sql.len(), Vec::new());
    for (literal, of) in lifted.literals.iter().rev().zip(lifted.types.iter().rev()) {
        let token = Some(&tokens[literal.start]).filter(|token| literal.len() == 1 && is_plain(token))?;
        let start = token.text.as_ptr().addr() - sql.as_ptr().addr();
        gaps.push(Gap { of: *of, after: sql[start + token.text.len()..end].into() });
        end = start;
    }
    Some((sql[..end].into(), gaps.into_iter().rev().collect()))
}

/// The text before the first string or number.
#[inline]
fn head(sql: &str) -> &[u8] {
    let sql = sql.as_bytes();
    let begins_literal = |(before, byte): (&u8, &u8)| {
        (*byte == b'\'') | byte.is_ascii_digit() & ((*before == b' ') | (*before == b'(') | (*before == b'='))
    };
    for (index, chunk) in sql.get(1..).unwrap_or_default().chunks(CHUNK).enumerate() {
        let mut pairs = sql[index * CHUNK..].iter().zip(chunk);
        // Without a branch, the compiler compares many bytes at once.
        if pairs.clone().fold(false, |is_found, pair| is_found | begins_literal(pair)) {
            return &sql[..=index * CHUNK + pairs.position(begins_literal).unwrap_or_default()];
        }
    }
    sql
}

#[inline]
fn is_plain(literal: &Token<'_>) -> bool {
    literal.text.starts_with(|sign: char| sign == '\'' || sign.is_ascii_digit())
}

#[inline]
fn is_string_with_digit(token: &Token<'_>) -> bool {
    token.is_string() && token.text.bytes().any(|byte| byte.is_ascii_digit())
}

#[cfg(test)]
mod tests {
    use forebay_origin::tokens;
    use proptest::collection::vec;
    use proptest::prelude::*;
    use proptest::sample::select;
    use proptest::test_runner::RngSeed;

    use super::*;

    const PLACES: &[&str] =
        &[" AND b = ", " LIMIT", " LIKE", " OR c IN (", ", ", ") ", "::date", " ORDER BY ", "=", " -", "e", " = $1 "];
    const LITERALS: &[&str] =
        &["1", "22", "3000000000", "1.5", ".5", "1e3", "1e", "-4", "0x1", "''", "'a''b'", "'7'", "E'x'", "'", "1 OR 2"];

    fn lift(templates: &Templates, texts: &Texts, sql: &str) -> Option<LiftedRead> {
        Some(templates.lift(sql, &tokens(sql).ok()?, &[], texts))
    }

    #[test]
    fn a_template_fits_other_values_of_the_same_types() {
        let (templates, texts) = Default::default();
        lift(&templates, &texts, "SELECT a FROM t WHERE b = 1 AND c = 'x' LIMIT 21");
        let values = |sql, types| templates.find(sql, types).map(|read| String::from_utf8(read.values).unwrap());
        let other = "SELECT a FROM t WHERE b = 42 AND c = 'it''s' LIMIT 21";
        assert_eq!(values(other, &[]).as_deref(), Some(r#""42","it's","21""#));
        assert_eq!(values(other, &[23]), None);
        assert_eq!(values("SELECT a FROM t WHERE b = 4.2 AND c = 'x' LIMIT 21", &[]), None);
        assert_eq!(values("SELECT a FROM t WHERE b = 1 AND c = 'x' LIMIT 21; DELETE FROM t", &[]), None);
    }

    proptest! {
        #![proptest_config(ProptestConfig { cases: 20_000, rng_seed: RngSeed::Fixed(88), ..Default::default() })]

        #[test]
        fn a_template_gives_the_result_of_lifting(
            parts in vec((select(PLACES), [select(LITERALS), select(LITERALS)]), 1..3),
        ) {
            let [first, second] = [0, 1].map(|which| {
                parts.iter().fold("SELECT a FROM t WHERE a = 0".to_owned(), |sql, (place, it)| sql + place + it[which])
            });
            let (templates, texts) = Default::default();
            lift(&templates, &texts, &first);
            if let Some(found) = templates.find(&second, &[]) {
                let lifted = lift(&Templates::default(), &texts, &second).expect("it has tokens");
                prop_assert!(Arc::ptr_eq(&found.text, &lifted.text));
                prop_assert_eq!(
                    (found.parameters, found.values, found.depends_on_parse),
                    (lifted.parameters, lifted.values, lifted.depends_on_parse)
                );
            }
        }
    }
}
