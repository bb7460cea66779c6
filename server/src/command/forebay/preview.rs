//! The beginning of a value as JSON, for the console.

use forebay_origin::JsonText;
use forebay_store::{StreamId, ValueRef};
use serde::Serialize;

/// The most bytes of a string, or of all shown elements together.
const MAX_BYTES: usize = 64 << 10;

const MAX_ELEMENTS: usize = 100;

/// The most parts of one element. An entry of a stream can have any number of fields.
const MAX_PARTS: usize = 201;

#[derive(Serialize)]
pub(super) struct Preview {
    /// The bytes of a string, or the elements of a collection.
    length: usize,
    /// A string is one element. An element has parts, such as a field and its value.
    elements: Vec<Vec<JsonText>>,
    is_cut: bool,
    #[serde(skip)]
    room: usize,
}

impl Preview {
    pub(super) fn of(value: ValueRef<'_>) -> Preview {
        let mut preview = Preview { length: value.size(), elements: Vec::new(), is_cut: false, room: MAX_BYTES };
        match value {
            ValueRef::String(string) => {
                preview.add(&[string.as_bytes(&mut Vec::new())]);
            }
            ValueRef::SortedSet(set) => {
                set.iter().all(|(member, score)| preview.add(&[member, score.to_string().as_bytes()]));
            }
            ValueRef::Stream(stream) => {
                stream.log.range(StreamId::ZERO..=StreamId::MAX).all(|entry| {
                    let (id, fields) = (entry.id.to_string(), entry.fields().flat_map(|(name, value)| [name, value]));
                    preview.add(&std::iter::once(id.as_bytes()).chain(fields.take(MAX_PARTS)).collect::<Vec<_>>())
                });
            }
            ValueRef::Hash(_) | ValueRef::List(_) | ValueRef::Set(_) => {
                value.for_each_element(&mut |parts| preview.add(parts));
            }
        }
        preview
    }

    /// False if the preview was full.
    fn add(&mut self, parts: &[&[u8]]) -> bool {
        let is_full = self.room == 0 || self.elements.len() == MAX_ELEMENTS;
        self.is_cut |= is_full || parts.len() > MAX_PARTS;
        if !is_full {
            let element = parts.iter().take(MAX_PARTS).map(|part| self.take(part)).collect();
            self.elements.push(element);
        }
        !is_full
    }

    fn take(&mut self, part: &[u8]) -> JsonText {
        let text = JsonText::cut(part, self.room);
        self.is_cut |= part.len() > self.room;
        self.room = self.room.saturating_sub(part.len());
        text
    }
}
