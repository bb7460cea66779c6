//! Characters that look like characters of TOML and SQL, but have no meaning there. They come into
//! configuration files with text that was copied from word processors, chats and web pages.

use std::fmt;

/// A character that stands where a similar character is needed.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) struct LookAlike {
    found: char,
    kind: Kind,
    /// The right character. `None` if the text needs no character there.
    meant: Option<char>,
}

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
enum Kind {
    Quote,
    Blank,
    Invisible,
    Dash,
    Wide,
}

impl LookAlike {
    pub(crate) fn of(found: char) -> Option<LookAlike> {
        let (kind, meant) = match found {
            '“' | '”' | '„' | '‟' | '«' | '»' | '″' => (Kind::Quote, Some('"')),
            '‘' | '’' | '‚' | '‛' | '‹' | '›' | '′' | '´' | '`' => (Kind::Quote, Some('\'')),
            '\u{a0}' | '\u{1680}' | '\u{2000}'..='\u{200a}' | '\u{202f}' | '\u{205f}' | '\u{3000}' => {
                (Kind::Blank, Some(' '))
            }
            '\u{ad}' | '\u{200b}'..='\u{200f}' | '\u{202a}'..='\u{202e}' | '\u{2060}'..='\u{2064}' | '\u{feff}' => {
                (Kind::Invisible, None)
            }
            '‐' | '‑' | '‒' | '–' | '—' | '―' | '−' => (Kind::Dash, Some('-')),
            // The wide forms of East Asian fonts have the order of ASCII.
            '！'..='～' => (Kind::Wide, char::from_u32(u32::from(found) - u32::from('！') + u32::from('!'))),
            _ => return None,
        };
        Some(LookAlike { found, kind, meant })
    }

    /// How to correct the text.
    pub(crate) fn hint(&self) -> String {
        match self.meant {
            Some(' ') => "write an ordinary space".to_owned(),
            Some(meant) => format!("write {meant} instead"),
            None => "delete it, or type the line again".to_owned(),
        }
    }
}

impl fmt::Display for LookAlike {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let code = u32::from(self.found);
        match self.kind {
            Kind::Quote if self.found.is_ascii() => write!(f, "the backtick {}", self.found),
            Kind::Quote => write!(f, "the curly quote {} (U+{code:04X})", self.found),
            Kind::Blank if matches!(self.found, '\u{a0}' | '\u{202f}') => write!(f, "a no-break space (U+{code:04X})"),
            Kind::Blank => write!(f, "a special space (U+{code:04X})"),
            Kind::Invisible => write!(f, "an invisible character (U+{code:04X})"),
            Kind::Dash => write!(f, "the dash {} (U+{code:04X})", self.found),
            Kind::Wide => write!(f, "the wide character {} (U+{code:04X})", self.found),
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_right_character_is_proposed_for_a_look_alike() {
        for (found, name, hint) in [
            ('“', "the curly quote “ (U+201C)", "write \" instead"),
            ('’', "the curly quote ’ (U+2019)", "write ' instead"),
            ('`', "the backtick `", "write ' instead"),
            ('\u{a0}', "a no-break space (U+00A0)", "write an ordinary space"),
            ('–', "the dash – (U+2013)", "write - instead"),
            ('＝', "the wide character ＝ (U+FF1D)", "write = instead"),
        ] {
            let look_alike = LookAlike::of(found).expect("a look-alike");
            assert_eq!((look_alike.to_string().as_str(), look_alike.hint().as_str()), (name, hint));
        }
        assert!(LookAlike::of('\u{200b}').is_some_and(|invisible| invisible.hint().starts_with("delete it")));
        assert!("é\" '-=ß中".chars().all(|character| LookAlike::of(character).is_none()));
    }
}
