//! Reads the options of a command, one after the other.

use forebay_resp::Args;

/// A position among the arguments. Each method that finds its option moves past it. Names match in
/// upper or lower case.
pub struct OptionParser<'a> {
    args: Args<'a>,
    at: usize,
}

impl<'a> OptionParser<'a> {
    /// Begins at argument `at`.
    pub fn new(args: Args<'a>, at: usize) -> OptionParser<'a> {
        OptionParser { args, at }
    }

    /// The position of the next argument.
    pub fn at(&self) -> usize {
        self.at
    }

    /// True if an argument is left.
    pub fn has_more(&self) -> bool {
        self.at < self.args.len()
    }

    /// True if the next option is `name`.
    #[inline]
    pub fn flag(&mut self, name: &str) -> bool {
        self.values(name, 0).is_some()
    }

    /// The position of the value, if the next option is `name` and has one.
    #[inline]
    pub fn value(&mut self, name: &str) -> Option<usize> {
        self.values(name, 1)
    }

    /// The position of the first value, if the next option is `name` and `count` arguments follow.
    #[inline]
    pub fn values(&mut self, name: &str, count: usize) -> Option<usize> {
        let first = self.at + 1;
        let is_next = first + count <= self.args.len() && self.args[self.at].eq_ignore_ascii_case(name.as_bytes());
        is_next.then(|| {
            self.at = first + count;
            first
        })
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn option_matches_only_with_all_its_values() {
        let args: [&[u8]; 7] = [b"sort", b"Desc", b"limit", b"0", b"9", b"LIMIT", b"0"];
        let mut parser = OptionParser::new(Args::from(&args[..]), 1);
        assert!(!parser.flag("ASC") && parser.flag("DESC"));
        assert_eq!((parser.values("LIMIT", 2), parser.values("LIMIT", 2)), (Some(3), None));
        assert_eq!((parser.at(), parser.value("LIMIT"), parser.has_more()), (5, Some(6), false));
        assert!(!parser.flag("0"));
    }
}
